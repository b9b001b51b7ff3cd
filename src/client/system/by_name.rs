//! Connecting by host name, or with what `starling login` has saved.

use std::path::Path;

use starling_transport::address::{NODE_PORT, complete};
use starling_transport::authority::config_directory;
use starling_transport::certificate::Credentials;
use starling_transport::client_file::{ClientFile, FILE_NAME};
use starling_transport::saved_clusters::{Purpose, SavedClusters, named_by_environment};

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

    /// The addresses and credentials of the cluster that commands use: the one that `STARLING_CLUSTER` names, or else
    /// this user's default. They are those of its login, or else those of its peer on this machine, which is an admin.
    /// If that cluster is gone, the error lists the others.
    pub async fn from_login() -> Result<ConnectOptions, OptionsError> {
        let directory = config_directory().map_err(|error| OptionsError(error.to_string()))?;
        ConnectOptions::of_saved(&directory, named_by_environment().as_deref()).await
    }

    /// Like [`from_login`](ConnectOptions::from_login), for the default cluster of another configuration directory, or for
    /// the directory of one login or peer.
    pub async fn from_login_in(directory: &Path) -> Result<ConnectOptions, OptionsError> {
        ConnectOptions::of_saved(directory, None).await
    }

    async fn of_saved(directory: &Path, cluster: Option<&str>) -> Result<ConnectOptions, OptionsError> {
        let chosen = SavedClusters::load(directory).and_then(|saved| saved.choose(cluster, Purpose::Data));
        let choice = chosen.map_err(OptionsError)?.ok_or_else(|| {
            OptionsError(format!("there is no {FILE_NAME} in {}: run `starling login`", directory.display()))
        })?;
        let file = ClientFile::load(&choice.folder).map_err(OptionsError)?;
        let (addresses, ClientFile { ca, cert, key, .. }) = (file.addresses(), file);
        let [ca, cert, key] = [ca, cert, key].map(|file| choice.folder.join(file.unwrap_or_default()));
        let credentials =
            Credentials::load(&ca, &cert, &key).map_err(|error| OptionsError(error.to_string()))?;
        ConnectOptions::resolve(addresses, credentials.only_for(choice.known)).await
    }
}
