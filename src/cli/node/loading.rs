//! Reads the settings and credentials of a node, at its start and again while it runs.

use std::path::PathBuf;

use crate::server::config::{CredentialFiles, ServerConfig, Settings};
use crate::transport::{Authority, Credentials, Identity};

/// Where the settings come from.
pub(super) struct Sources {
    pub(super) flags: Settings,
    pub(super) file: Option<PathBuf>,
}

impl Sources {
    /// The settings as they are written, and the configuration that they stand for.
    pub(super) fn load(&self) -> Result<(Settings, ServerConfig), String> {
        let file = self.file.as_deref().map(Settings::load).transpose().map_err(|error| error.to_string())?;
        let settings = self.flags.clone().or(file.unwrap_or_default());
        Ok((settings.clone(), settings.resolve().map_err(|error| error.to_string())?))
    }
}

/// Loads the credentials from their files, or has the development authority issue them.
pub(super) fn credentials(config: &ServerConfig) -> Result<Credentials, String> {
    if let Some(files) = &config.credentials {
        return credentials_in(files, config);
    }
    let authority = Authority::load_or_create_development();
    let issued =
        authority.and_then(|authority| authority.issue_node(&config.cluster, config.node.name.as_str()));
    issued.map_err(|error| error.to_string())?.credentials().map_err(|error| error.to_string())
}

/// Loads credentials, and checks that they are for this node. Otherwise every peer would refuse it, and only the peers'
/// logs would say why.
pub(super) fn credentials_in(files: &CredentialFiles, config: &ServerConfig) -> Result<Credentials, String> {
    let credentials =
        Credentials::load(&files.ca, &files.certificate, &files.key).map_err(|error| error.to_string())?;
    let (cluster, name) = (&config.cluster, config.node.name.as_str());
    match credentials.identity() {
        Identity::Node { cluster: c, name: n } if c == cluster && n == name => Ok(credentials),
        other => Err(format!(
            "the certificate {} is for {}, but this is node {name} of cluster {cluster}: \
             set --name and --cluster to match, or issue another one with `starling cert node`",
            files.certificate.display(),
            other.uri(),
        )),
    }
}
