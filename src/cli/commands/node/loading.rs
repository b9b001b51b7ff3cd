//! Loads a node's settings and credentials, at startup and on reload.

use std::path::PathBuf;

use starling_http::GatewayConfig;
use starling_http::tokens::Tokens;
use starling_server::NodeHandle;
use starling_server::config::{CredentialFiles, ServerConfig, Settings, secrets};
use starling_transport::{Authority, Credentials, Identity};

/// Where the settings come from.
pub(super) struct Sources {
    pub(super) flags: Settings,
    pub(super) file: Option<PathBuf>,
    /// Has the lowest precedence, and need not exist.
    pub(super) shared_file: Option<PathBuf>,
}

impl Sources {
    /// Returns the raw settings, and the configuration that they resolve to.
    pub(super) fn load(&self) -> Result<(Settings, ServerConfig), String> {
        let shared = self.shared_file.iter().filter(|file| !matches!(file.try_exists(), Ok(false)));
        let mut settings = self.flags.clone();
        for file in self.file.iter().chain(shared) {
            settings = settings.or(Settings::load(file).map_err(|error| error.to_string())?);
        }
        Ok((settings.clone(), settings.resolve().map_err(|error| error.to_string())?))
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
    pub(super) fn new(settings: Settings, config: ServerConfig) -> Result<Loaded, String> {
        let mut loaded =
            Loaded { credentials: credentials(&config)?, tokens: Tokens::default(), settings, config };
        loaded.apply_revocations();
        loaded.read_secrets()?;
        loaded.read_tokens()?;
        Ok(loaded)
    }

    pub(super) fn apply_revocations(&mut self) {
        self.credentials.revoke(self.config.revoked.clone());
    }

    pub(super) fn read_secrets(&mut self) -> Result<(), String> {
        self.config.node.secrets =
            self.config.secrets.as_deref().map(secrets::load).transpose()?.unwrap_or_default();
        Ok(())
    }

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

/// Loads the credentials from their files, or issues them from the development CA.
fn credentials(config: &ServerConfig) -> Result<Credentials, String> {
    if let Some(files) = &config.credentials {
        return credentials_in(files, config);
    }
    let addresses = config.node.addresses.iter().map(|address| address.ip().to_string());
    let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).into_iter().chain(addresses).collect();
    let authority =
        Authority::load_or_create_development().map(|authority| authority.issuing_for_hosts(hosts));
    let issued =
        authority.and_then(|authority| authority.issue_node(&config.cluster, config.node.name.as_str()));
    issued.map_err(|error| error.to_string())?.credentials().map_err(|error| error.to_string())
}

/// Loads credentials, and checks that they belong to this node and that peers and clients would accept them.
/// Without this check, unusable credentials would make every handshake fail, and only the other side's log
/// would say why.
pub(super) fn credentials_in(files: &CredentialFiles, config: &ServerConfig) -> Result<Credentials, String> {
    let credentials =
        Credentials::load(&files.ca, &files.certificate, &files.key).map_err(|error| error.to_string())?;
    let (file, cluster, name) = (files.certificate.display(), &config.cluster, config.node.name.as_str());
    let identity = credentials.identity();
    if !matches!(identity, Identity::Node { cluster: c, name: n } if c == cluster && n == name) {
        return Err(format!(
            "the certificate {file} is for {}, but this is node {name} of cluster {cluster}: \
             set --name and --cluster to match, or issue another one with `starling cert node`",
            identity.uri(),
        ));
    }
    credentials.verify_as_server().map_err(|problem| {
        format!(
            "no peer or client could connect to a node with the certificate {file}: {problem}. Issue another one \
             with `starling cert node`, or follow the certificate profile in docs/operations/certificates.md"
        )
    })?;
    Ok(credentials)
}
