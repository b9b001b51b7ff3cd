//! The hook through which the lab injects faults between the gateway and its clients.

use starling_client::ClientFault;

use crate::commands::{Command, Control, Kind};
use crate::resp::Request;
use crate::script::ScriptCache;

/// Decides what happens to each write. A lost request or reply closes the connection, as it would on a
/// network: TCP cannot skip one reply and deliver the next.
pub trait FaultInjector: Send + Sync {
    /// Whether any write might get a fault.
    fn is_active(&self) -> bool;

    fn next_write(&self) -> Option<ClientFault>;
}

/// Whether faults apply to this request. A transaction counts as one write, at its `EXEC`.
pub(crate) fn is_write(
    command: &Command,
    request: &Request,
    is_in_transaction: bool,
    scripts: &ScriptCache,
) -> bool {
    match command.kind {
        Kind::Control(control) => is_in_transaction && matches!(control, Control::Exec),
        _ if is_in_transaction => false,
        // Clients try `EVALSHA` before they load a script, and that attempt must not use up a fault.
        Kind::Script(form) => !form.by_digest || scripts.get(&request.arguments[0]).is_ok(),
        _ => command.writes(),
    }
}
