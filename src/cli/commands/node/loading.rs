//! Loads a node's settings and credentials, at startup and on reload.

use std::path::PathBuf;

use starling_http::GatewayConfig;
use starling_http::tokens::Tokens;
use starling_server::NodeHandle;
use starling_server::config::{ServerConfig, Settings};
use starling_transport::Credentials;

/// Where the settings come from.
pub(super) struct Sources {
    pub(super) flags: Settings,
    pub(super) file: Option<PathBuf>,
    /// The other file overrides it, and it need not exist.
    pub(super) shared_file: Option<PathBuf>,
    /// The settings that were filled in at startup. They have the lowest precedence.
    pub(super) defaults: Settings,
}

impl Sources {
    pub(super) fn read_files(&self) -> Result<Settings, String> {
        let shared = self.shared_file.iter().filter(|file| !matches!(file.try_exists(), Ok(false)));
        let mut files = self.file.iter().chain(shared);
        let read =
            files.try_fold(Settings::default(), |all, file| Settings::load(file).map(|more| all.or(more)));
        read.map_err(|error| error.to_string())
    }

    /// All settings, given those of the files.
    pub(super) fn merge(&self, files: Settings) -> Settings {
        self.flags.clone().or(files).or(self.defaults.clone())
    }
}

/// The settings, together with the contents of the files that they refer to.
#[derive(Clone)]
pub(super) struct Loaded {
    pub(super) settings: Settings,
    pub(super) config: ServerConfig,
    pub(super) credentials: Credentials,
    pub(super) tokens: Tokens,
}

impl Loaded {
    pub(super) fn read_tokens(&mut self) -> Result<(), String> {
        self.tokens = self.config.http.tokens.as_deref().map(Tokens::load).transpose()?.unwrap_or_default();
        Ok(())
    }

    pub(super) fn for_gateway(&self, node: Option<NodeHandle>) -> GatewayConfig {
        GatewayConfig {
            http: self.config.http.clone(),
            credentials: Some(self.credentials.clone()),
            tokens: self.tokens.clone(),
            value_bytes_max: self.config.node.limits.value_bytes_max,
            node,
        }
    }
}
