//! Loads a node's settings and credentials, at startup and on reload.

use std::path::{Path, PathBuf, absolute};

use starling_http::GatewayConfig;
use starling_http::tokens::Tokens;
use starling_node::peer::LastStart;
use starling_server::NodeHandle;
use starling_server::config::{ServerConfig, Settings};
use starling_transport::Credentials;
use starling_transport::authority::config_directory;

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

    /// What a peer records about this start. `settings` are those of all sources.
    pub(super) fn last_start(&self, settings: &Settings) -> LastStart {
        let text = |path: &Path| Some(absolute(path).ok()?.to_string_lossy().into_owned());
        let has_files = self.file.is_some() || self.shared_file.is_some();
        LastStart {
            advertise: settings.advertise.clone(),
            config: self.file.as_deref().and_then(text),
            shared_settings: self.shared_file.as_deref().and_then(text),
            working_directory: text(Path::new(".")).filter(|_| has_files),
            config_directory: config_directory().ok().as_deref().and_then(text),
            log: self.flags.log.level.clone(),
            log_format: self.flags.log.format,
        }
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
