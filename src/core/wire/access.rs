//! Requests that read or edit the [access list](crate::access).

use serde::{Deserialize, Serialize};

use crate::access::{AccessList, Grant, KeyId};

/// All requests but `Show` need a peer's key, except that any admin may enable the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessRequest {
    Show,
    /// Adds a grant. The node sets its issuer to the caller.
    Grant(Grant),
    /// Revokes clients and tokens. The key of a peer needs the ring's consent, unless `is_forced` (`--data-lost`).
    Revoke {
        ids: Vec<KeyId>,
        is_forced: bool,
    },
    /// Asks all peers to confirm the list, by which this one learns their revocations.
    Confirm,
    RotateCa,
    /// Converts the connected peers from certificates to a list.
    Enable,
}

/// How a node authenticates others, after the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessAnswer {
    /// By the CA in its settings.
    OwnCa,
    /// By the development CA, until the list is enabled.
    Convertible {
        /// The node's data directory, where it then keeps the credentials for commands. Only admins get it.
        directory: Option<String>,
    },
    /// By this list. It has no private keys, and only admins get its clients and tokens.
    List(AccessList),
}
