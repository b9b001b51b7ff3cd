//! Authorisation: which commands and keys a connection may use.

use bytes::Bytes;
use starling_client::{Role, Scope};

use crate::commands::{Command, Kind};
use crate::error::{Error, Result, excerpt};
use crate::namespace::Namespace;
use crate::session::Session;

/// Looks up a token, and returns `None` if it is not valid. It is called for every command, so a token that
/// is revoked or expires stops working on open connections too.
pub type Authenticator = Box<dyn Fn(&str) -> Option<Access> + Send + Sync>;

/// A token's permissions.
pub struct Access {
    pub name: String,
    pub role: Role,
    /// Applies to stored keys, which include the gateway's prefix, so a token means the same here as over
    /// HTTP.
    pub scope: Scope,
}

pub(crate) fn authorize(session: &Session, command: &Command, arguments: &[Bytes]) -> Result<()> {
    if session.gateway.authenticator.is_none() || command.authenticates() || command.name == "quit" {
        return Ok(());
    }
    let Access { role, scope, .. } = session.access()?;
    check_role(role, command)?;
    // A script's `KEYS` need not be keys. Its calls are checked one by one instead.
    if let Kind::Script(_) = command.kind {
        return Ok(());
    }
    command.key_names(arguments).try_for_each(|name| check_scope(&scope, &session.gateway.namespace, name))
}

pub(crate) fn check_scope(scope: &Scope, namespace: &Namespace, name: &Bytes) -> Result<()> {
    if scope.contains(&namespace.prefixed(name)) {
        return Ok(());
    }
    Err(Error::new("NOPERM", format!("the key '{}' is outside the token's prefixes", excerpt(name))))
}

pub(crate) fn check_role(role: Role, command: &Command) -> Result<()> {
    if command.writes() && role < Role::Writer {
        let message =
            format!("the '{}' command requires the writer role, but your role is {role}", command.name);
        return Err(Error::new("NOPERM", message));
    }
    Ok(())
}
