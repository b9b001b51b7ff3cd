//! Connecting by host name, or with what `starling login` has saved.

use std::path::Path;

use starling_transport::address::{NODE_PORT, complete};
use starling_transport::authority::config_directory;
use starling_transport::certificate::Credentials;
use starling_transport::client_file::{ClientFile, FILE_NAME};

use super::connect::ConnectOptions;
use super::look_up;

/// [`ConnectOptions`] could not be made. The message says why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OptionsError(String);

impl ConnectOptions {
    /// Like [`new`](ConnectOptions::new), for host names or addresses. The default port is 7400. Fails if none of them
    /// resolves. To follow later changes of their addresses, see [`use_names`](crate::Client::use_names).
    pub async fn resolve(
        hosts: impl IntoIterator<Item = impl AsRef<str>>,
        credentials: Credentials,
    ) -> Result<ConnectOptions, OptionsError> {
        let hosts = Vec::from_iter(hosts.into_iter().map(|host| complete(host.as_ref(), NODE_PORT)));
        match look_up(hosts.clone()).await {
            seeds if seeds.is_empty() => {
                Err(OptionsError(format!("cannot resolve any of {hosts:?} as HOST:PORT")))
            }
            seeds => Ok(ConnectOptions::new(seeds, credentials)),
        }
    }

    /// The addresses and credentials that `starling login` has saved for this user. On a peer's machine that has none,
    /// those of the peer, which is an admin.
    pub async fn from_login() -> Result<ConnectOptions, OptionsError> {
        let own = config_directory().map_err(|error| OptionsError(error.to_string()))?;
        match [own.clone(), own.join("peer")].into_iter().find(|folder| folder.join(FILE_NAME).exists()) {
            Some(folder) => ConnectOptions::from_login_in(&folder).await,
            None => Err(OptionsError(format!(
                "there is no {FILE_NAME} in {}: run `starling login`",
                own.display()
            ))),
        }
    }

    /// Like [`from_login`](ConnectOptions::from_login), for the directory that `STARLING_CONFIG_DIR` named during the
    /// login, or for a peer's data directory.
    pub async fn from_login_in(directory: &Path) -> Result<ConnectOptions, OptionsError> {
        let ClientFile { connect, ca, cert, key } = ClientFile::load(directory).map_err(OptionsError)?;
        let [ca, cert, key] = [ca, cert, key].map(|file| directory.join(file.unwrap_or_default()));
        let credentials =
            Credentials::load(&ca, &cert, &key).map_err(|error| OptionsError(error.to_string()))?;
        ConnectOptions::resolve(connect, credentials).await
    }
}
