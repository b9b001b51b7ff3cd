//! The settings of one connection.

use std::sync::Arc;

use bytes::Bytes;
use starling_client::{Role, Scope};
use starling_transport::meter::Meter;

use crate::Gateway;
use crate::access::Access;
use crate::application::Application;
use crate::error::{Error, Result};
use crate::namespace::Database;
use crate::resp::Protocol;

#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) application: Arc<Application>,
    pub(crate) id: i64,
    pub(crate) name: Option<Bytes>,
    pub(crate) protocol: Protocol,
    pub(crate) database: u8,
    /// Set when a `SELECT` is dropped, because the commands after it are meant for another database.
    pub(crate) needs_select: bool,
    token: Option<Arc<str>>,
    /// Counts the token's commands.
    pub(crate) meter: Option<Arc<Meter>>,
}

impl Session {
    pub(crate) fn new(gateway: Arc<Gateway>, id: i64) -> Session {
        let application = Arc::clone(&gateway.applications.without_token);
        Session {
            gateway,
            application,
            id,
            name: None,
            protocol: Protocol::Resp2,
            database: 0,
            needs_select: false,
            token: None,
            meter: None,
        }
    }

    /// The selected database.
    pub(crate) fn database(&self) -> Database {
        Database { namespace: self.gateway.namespace.clone(), number: self.database }
    }

    /// Whether the client has yet to send its first valid token.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.gateway.authenticator.is_some() && self.token.is_none()
    }

    /// Fails if the client has not authenticated, or its token is no longer valid.
    pub(crate) fn access(&self) -> Result<Access> {
        match &self.gateway.authenticator {
            Some(look_up) => {
                self.token.as_deref().and_then(look_up).ok_or(Error::fixed("NOAUTH Authentication required."))
            }
            None => Ok(Access { name: String::new(), role: Role::Writer, scope: Scope::default() }),
        }
    }

    /// The user name does not matter, because a token identifies its holder.
    pub(crate) fn authenticate(&mut self, user: Option<&Bytes>, token: &[u8]) -> Result<()> {
        let Some(look_up) = &self.gateway.authenticator else {
            // As in Redis, the default user then accepts any password. ioredis recognises the start of the
            // error, and continues with a warning.
            return if user.is_some_and(|user| user == "default") {
                Ok(())
            } else {
                Err(Error::generic(
                    "AUTH <password> called without any password configured for the default user. Omit the \
                     password, or start the gateway with --tokens FILE",
                ))
            };
        };
        let token = str::from_utf8(token).ok().and_then(|token| Some((token, look_up(token)?)));
        let (token, access) = token.ok_or(Error::fixed("WRONGPASS the token is unknown or has expired"))?;
        self.application = self.gateway.applications.of_token(token, look_up);
        self.meter = Some(Meter::of_token(&access.name));
        self.token = Some(token.into());
        Ok(())
    }
}
