//! A node's configuration: settings from a file and from flags, validated when they are resolved.
//!
//! The file uses the same names as the flags, plus tables for rarely changed settings; see
//! `deploy/node.example.toml`. Flags override the file. An unknown name is an error that lists the valid
//! ones, because an ignored typo would go unnoticed until the setting mattered.

mod description;
mod memory_limit;
mod table_macros;
mod tables;

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_core::config::NodeConfig;
use starling_core::ring::entry::Name;
use starling_core::ring::member::{Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_disk::DiskOptions;
use starling_transport::Identity;
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::pem::holds_private_key;
use starling_transport::small_file;
use thiserror::Error;

pub use self::tables::*;
use super::host_names::{self, HostNames, Resolver};

/// The default address that nodes listen on and clients connect to.
pub const ADDRESS_DEFAULT: &str = "127.0.0.1:7400";

/// The default cluster name in certificates.
pub const CLUSTER_DEFAULT: &str = "starling";

/// The complete configuration of a node process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The protocol's configuration. The addresses in it are those that the node advertises.
    pub node: NodeConfig,
    /// The cluster's name, as in its nodes' certificates.
    pub cluster: String,
    /// The data directory. Only one process can use it at a time.
    pub data: PathBuf,
    /// The address to listen on. With port 0 the OS picks a port, which the node then advertises.
    pub listen: SocketAddr,
    /// The seeds and advertised addresses, as the operator wrote them.
    pub names: HostNames,
    /// The node's certificate files; `None` means a certificate from the development CA.
    pub credentials: Option<CredentialFiles>,
    /// See [`Settings::revoked`].
    pub revoked: BTreeMap<String, i64>,
    /// Whether faults may be injected into the node's socket. Never enable this in production.
    pub faults: bool,
    /// Whether to rebuild the node from the other replicas if its data is missing or untrusted.
    pub recover: bool,
    pub disk: DiskOptions,
    pub log: LogConfig,
    pub http: HttpConfig,
    /// The listeners for Redis clients.
    pub redis: RedisConfig,
}

/// The settings of the Redis gateway in a node's process. It accepts the tokens in [`HttpConfig::tokens`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisConfig {
    /// The TCP address without TLS.
    pub listen: Option<SocketAddr>,
    /// The TCP address with TLS.
    pub listen_tls: Option<SocketAddr>,
    /// Prepended to every key.
    pub prefix: String,
    /// Maximum number of open connections, on both addresses together.
    pub connections_max: usize,
    /// Whether a connection's commands on different keys may overlap.
    pub has_concurrent_pipelines: bool,
    /// Whether a transaction, `MSET` or `RENAME` on several keys runs key by key. Default: it is refused.
    pub allow_non_atomic: bool,
    /// Whether a flush may delete all keys of the cluster. Default: no.
    pub allow_full_flush: bool,
}

/// Options of the HTTP interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// Whether to serve HTTP/3 on the node's main port. Default: yes.
    pub http3: bool,
    /// The TCP address for HTTP/1.1 without TLS.
    pub listen: Option<SocketAddr>,
    /// The TCP address for HTTP/1.1 with TLS.
    pub listen_tls: Option<SocketAddr>,
    /// The TCP address that serves only probes and metrics, without credentials.
    pub listen_metrics: Option<SocketAddr>,
    /// The bearer token file.
    pub tokens: Option<PathBuf>,
    /// Whether the TCP addresses serve `/metrics` without credentials. Default: yes.
    pub public_metrics: bool,
    /// The allowed CORS origins, in lower case.
    pub origins: Vec<String>,
    /// The connection limit of each of the three listeners. Default: 400, so that the two TCP listeners
    /// together stay below the usual limit of 1,024 open files.
    pub connections_max: usize,
}

/// The PEM files of a node's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The CA certificate.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
}

/// Logging options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Default: text.
    pub format: LogFormat,
    /// The filter: a level, or directives such as `info,starling_server=debug`. Default: `info`.
    pub level: String,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogSettings::default().resolve()
    }
}

impl LogSettings {
    /// Fills in the defaults.
    #[must_use]
    pub fn resolve(self) -> LogConfig {
        LogConfig {
            format: self.format.unwrap_or_default(),
            level: self.level.unwrap_or_else(|| "info".to_owned()),
        }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether a joining node automatically acquires its share of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinMode {
    /// The node joins the ring by itself.
    #[default]
    Auto,
    /// The node owns no data and forwards requests until an operator admits it.
    Manual,
}

/// Settings from a file or from flags; `None` means unset. Combine two sources with [`or`](Settings::or).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The data directory.
    pub data: Option<PathBuf>,
    /// `HOST:PORT` to listen on.
    pub listen: Option<String>,
    /// The `HOST:PORT` addresses at which other nodes can reach this one.
    pub advertise: Option<Vec<String>>,
    /// The `HOST:PORT` addresses of other nodes to join through.
    pub seeds: Option<Vec<String>>,
    /// The number of initial members to bootstrap a new cluster with.
    #[serde(alias = "bootstrap")]
    pub found: Option<u16>,
    /// Whether a new node automatically acquires its share of the data.
    pub join: Option<JoinMode>,
    pub name: Option<String>,
    pub zone: Option<String>,
    pub weight: Option<u16>,
    /// The cluster's name.
    pub cluster: Option<String>,
    /// The replication factor. Only used when the cluster is bootstrapped.
    pub replicas: Option<u8>,
    /// Whether faults may be injected.
    pub faults: Option<bool>,
    /// Whether to rebuild the node from the other replicas if it has lost its data.
    pub recover: Option<bool>,
    /// Whether to resume serving a slot that has lost data when there is no other replica to rebuild it from.
    pub accept_loss: Option<bool>,
    /// The CA certificate.
    pub ca: Option<PathBuf>,
    /// The node's certificate.
    pub cert: Option<PathBuf>,
    /// The node's private key.
    pub key: Option<PathBuf>,
    /// For each client URI, a Unix time. Its certificates are rejected unless their validity began later.
    #[serde(default)]
    pub revoked: BTreeMap<String, i64>,
    /// Logging.
    #[serde(default)]
    pub log: LogSettings,
    /// Storage.
    #[serde(default)]
    pub disk: DiskSettings,
    /// Limits on keys, values and records.
    #[serde(default)]
    pub limits: LimitSettings,
    /// Gossip and failure detection.
    #[serde(default)]
    pub membership: MembershipSettings,
    /// Request coordination.
    #[serde(default)]
    pub replication: ReplicationSettings,
    /// Anti-entropy.
    #[serde(default, rename = "exchange")]
    pub antientropy: AntiEntropySettings,
    /// Hinted handoff.
    #[serde(default)]
    pub hints: HintSettings,
    /// The HTTP interface.
    #[serde(default)]
    pub http: HttpSettings,
    /// The table `[redis]`.
    #[serde(default)]
    pub redis: RedisSettings,
}

/// The configuration is invalid. Nothing was started.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {error}", path.display())]
    File { path: PathBuf, error: std::io::Error },
    /// The file is malformed. The message gives the line and, for an unknown setting, lists the valid ones.
    #[error("invalid configuration file {}: {error}", path.display())]
    Syntax { path: PathBuf, error: Box<toml::de::Error> },
    /// A setting has an invalid value.
    #[error("{setting}: {reason}")]
    Setting { setting: &'static str, reason: String },
}

/// Reads a TOML file.
pub fn load_toml<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    let text = small_file::read_to_string(path)
        .map_err(|error| ConfigError::File { path: path.to_owned(), error })?;
    if holds_private_key(&text) {
        // The TOML parser's errors quote the offending line, which would leak the key.
        let error = std::io::Error::other(
            "it contains a private key; put the key in a separate file and set key = \"FILE\"",
        );
        return Err(ConfigError::File { path: path.to_owned(), error });
    }
    let syntax = |error| ConfigError::Syntax { path: path.to_owned(), error: Box::new(error) };
    toml::from_str(&text).map_err(syntax)
}

impl Settings {
    /// Reads settings from a TOML file.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        load_toml(path)
    }

    /// Fills in any unset settings from `other`.
    #[must_use]
    pub fn or(self, other: Settings) -> Settings {
        // No source can undo the revocation of another.
        let mut revoked = other.revoked;
        for (client, until) in self.revoked {
            revoked.entry(client).and_modify(|known| *known = until.max(*known)).or_insert(until);
        }
        Settings {
            revoked,
            data: self.data.or(other.data),
            listen: self.listen.or(other.listen),
            advertise: self.advertise.or(other.advertise),
            seeds: self.seeds.or(other.seeds),
            found: self.found.or(other.found),
            join: self.join.or(other.join),
            name: self.name.or(other.name),
            zone: self.zone.or(other.zone),
            weight: self.weight.or(other.weight),
            cluster: self.cluster.or(other.cluster),
            replicas: self.replicas.or(other.replicas),
            faults: self.faults.or(other.faults),
            recover: self.recover.or(other.recover),
            accept_loss: self.accept_loss.or(other.accept_loss),
            ca: self.ca.or(other.ca),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
            http: self.http.or(other.http),
            redis: self.redis.or(other.redis),
            log: self.log.or(other.log),
            disk: self.disk.or(other.disk),
            limits: self.limits.or(other.limits),
            membership: self.membership.or(other.membership),
            replication: self.replication.or(other.replication),
            antientropy: self.antientropy.or(other.antientropy),
            hints: self.hints.or(other.hints),
        }
    }

    /// The data directory, which is the only required setting.
    pub fn data(&self) -> Result<&Path, ConfigError> {
        let reason = "a data directory is required: use --data DIR".to_owned();
        self.data
            .as_deref()
            .filter(|path| !path.as_os_str().is_empty())
            .ok_or(ConfigError::Setting { setting: "data", reason })
    }

    /// Validates all settings and fills in the defaults. Also does the first lookup of host names.
    pub fn resolve(self) -> Result<ServerConfig, ConfigError> {
        let setting = |setting, reason: String| ConfigError::Setting { setting, reason };
        let data = self.data()?.to_owned();
        let files =
            [("ca", &self.ca), ("cert", &self.cert), ("key", &self.key), ("http.tokens", &self.http.tokens)];
        if let Some((name, _)) = files.iter().find(|(_, file)| file.as_deref() == Some(Path::new(""))) {
            return Err(setting(name, "the path is empty; name a file, or remove the setting".to_owned()));
        }
        let listen = listen_address("listen", self.listen.as_deref().unwrap_or(ADDRESS_DEFAULT), NODE_PORT)?;
        let advertise = self.advertise.unwrap_or_default();
        let names = HostNames::new(&self.seeds.unwrap_or_default(), &advertise, listen, Resolver::default())?;
        if self.found == Some(0) {
            return Err(setting("found", "a new cluster needs at least one initial member".to_owned()));
        }
        // `starling_node` has better defaults for most nodes, and uses this one only for a fixed address.
        let default_name = || listen.to_string().replace([':', '[', ']'], "-").trim_matches('-').to_owned();
        let name =
            Name::new(self.name.unwrap_or_else(default_name)).map_err(|reason| setting("name", reason))?;
        let mut node = NodeConfig::new(name, listen);
        (node.addresses, node.seeds) = (names.own_addresses(), names.seed_addresses());
        node.awaits_seeds = names.awaits_seeds();
        node.found = self.found;
        node.joins = self.join.unwrap_or_default() == JoinMode::Auto;
        node.accept_loss = self.accept_loss.unwrap_or(false);
        if let Some(zone) = self.zone {
            node.zone = Zone::new(zone).map_err(|error| setting("zone", error.to_string()))?;
        }
        if let Some(weight) = self.weight {
            node.weight = Weight::new(weight).map_err(|error| setting("weight", error.to_string()))?;
        }
        if let Some(replicas) = self.replicas {
            node.replicas =
                Replicas::new(replicas).map_err(|error| setting("replicas", error.to_string()))?;
        }
        node.limits = self.limits.resolve()?;
        node.membership = self.membership.resolve()?;
        node.replication = self.replication.resolve()?;
        node.antientropy = self.antientropy.resolve()?;
        node.hints = self.hints.resolve()?;
        let credentials = match (self.ca, self.cert, self.key) {
            (None, None, None) => None,
            (Some(ca), Some(certificate), Some(key)) => Some(CredentialFiles { ca, certificate, key }),
            _ => {
                let reason = "specify all three, or none to use the development CA";
                return Err(setting("ca, cert, key", reason.to_owned()));
            }
        };
        let is_client = |uri: &str| {
            uri.parse().is_ok_and(|identity: Identity| !identity.is_node() && identity.uri() == uri)
        };
        if let Some(uri) = self.revoked.keys().find(|uri| !is_client(uri)) {
            return Err(setting(
                "revoked",
                format!("{uri:?} does not have the form starling://client/ROLE/NAME"),
            ));
        }
        Ok(ServerConfig {
            node,
            cluster: self.cluster.unwrap_or_else(|| CLUSTER_DEFAULT.to_owned()),
            data,
            listen,
            names,
            credentials,
            revoked: self.revoked,
            faults: self.faults.unwrap_or(false),
            recover: self.recover.unwrap_or(false),
            http: self.http.resolve()?,
            redis: self.redis.resolve()?,
            disk: self.disk.resolve(*memory_limit::MEMORY_LIMIT)?,
            log: self.log.resolve(),
        })
    }
}

/// Resolves the `HOST:PORT` to listen on.
fn listen_address(setting: &'static str, text: &str, default_port: u16) -> Result<SocketAddr, ConfigError> {
    let wrong = |reason| ConfigError::Setting { setting, reason };
    let found = complete(text, default_port)
        .to_socket_addrs()
        .map_err(|error| wrong(format!("{text:?} is not a valid HOST:PORT: {error}")))?;
    let mut found: Vec<_> = found.collect();
    // A name like `localhost` may have IPv4 and IPv6 addresses; IPv4 comes first because it works in most
    // networks.
    found.sort_by_key(SocketAddr::is_ipv6);
    let listen =
        found.first().copied().ok_or_else(|| wrong(format!("{text:?} does not resolve to any address")))?;
    match host_names::explain_unusable_address(listen, true).filter(|_| !listen.ip().is_unspecified()) {
        Some(reason) => Err(wrong(reason)),
        None => Ok(listen),
    }
}

#[cfg(test)]
mod tests;
