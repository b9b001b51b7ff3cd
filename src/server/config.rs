//! The configuration of a node: settings from a file and from flags, checked when they are resolved.
//!
//! A file has the same names as the flags, plus tables for settings that are rarely changed; see
//! `deploy/node.example.toml`. A flag overrides the file. An unknown name is an error that lists the known ones: a
//! misspelt setting that is ignored would be noticed only when it is needed.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::disk::DiskOptions;
use super::host_names::{self, HostNames, Resolver};
use crate::protocol::config::{
    ExchangeConfig, HintConfig, Limits, MembershipConfig, NodeConfig, ReplicationConfig,
};
use crate::protocol::ring::entry::Name;
use crate::protocol::ring::member::{Weight, Zone};
use crate::protocol::ring::replicas::Replicas;
use crate::transport::pem::holds_private_key;

/// The default address to listen on, and to which clients connect.
pub const ADDRESS_DEFAULT: &str = "127.0.0.1:7400";

/// The default name of the cluster in certificates.
pub const CLUSTER_DEFAULT: &str = "starling";

/// The complete configuration of a node's process.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The protocol's configuration. Its addresses are the advertised ones.
    pub node: NodeConfig,
    /// The cluster's name, as in the certificates of its nodes.
    pub cluster: String,
    /// The data directory. Only one process can use it at a time.
    pub data: PathBuf,
    /// The address to listen on. With port 0 the system picks a port, which the node then advertises.
    pub listen: SocketAddr,
    /// The seeds and advertised addresses, as the operator wrote them.
    pub names: HostNames,
    /// The node's certificate files; `None` means a certificate of the development authority.
    pub credentials: Option<CredentialFiles>,
    /// Whether faults may be injected into the node's socket. Never in production.
    pub faults: bool,
    /// Whether a node whose data is missing or cannot be trusted recovers it from the other owners.
    pub recover: bool,
    /// Options of the disk.
    pub disk: DiskOptions,
    /// Options of the log output.
    pub log: LogConfig,
}

/// The PEM files of a node's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The authority's certificate.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
}

/// Options of the log output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The format. Default: text.
    pub format: LogFormat,
    /// The filter: a level, or directives such as `info,starling::server=debug`. Default: `info`.
    pub level: String,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig { format: LogFormat::default(), level: "info".to_owned() }
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Readable lines.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether a node that joins takes over its share of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinMode {
    /// It does.
    #[default]
    Auto,
    /// It owns no data, and passes requests on.
    Manual,
}

/// Settings from a file or from flags; `None` was not set. Two sources are combined with [`or`](Settings::or).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The data directory.
    pub data: Option<PathBuf>,
    /// `HOST:PORT` to listen on.
    pub listen: Option<String>,
    /// Each `HOST:PORT` at which other nodes reach this one.
    pub advertise: Option<Vec<String>>,
    /// Each `HOST:PORT` of another node to join through.
    pub seeds: Option<Vec<String>>,
    /// Number of nodes with which a new cluster is founded.
    pub found: Option<u16>,
    /// Whether a new node takes over its share of the data by itself.
    pub join: Option<JoinMode>,
    /// The node's name.
    pub name: Option<String>,
    /// The node's zone.
    pub zone: Option<String>,
    /// The node's weight.
    pub weight: Option<u16>,
    /// The cluster's name.
    pub cluster: Option<String>,
    /// Number of replicas of each key. Applies when the cluster is founded.
    pub replicas: Option<u8>,
    /// Whether faults may be injected.
    pub faults: Option<bool>,
    /// Whether a node that has lost its data recovers it from the other owners.
    pub recover: Option<bool>,
    /// Whether slots that no other node owns are served again after a loss.
    pub accept_loss: Option<bool>,
    /// The authority's certificate.
    pub ca: Option<PathBuf>,
    /// The node's certificate.
    pub cert: Option<PathBuf>,
    /// The node's private key.
    pub key: Option<PathBuf>,
    /// The log output.
    #[serde(default)]
    pub log: LogSettings,
    /// Options of the disk.
    #[serde(default)]
    pub disk: DiskSettings,
    /// Limits on keys, values and records.
    #[serde(default)]
    pub limits: LimitSettings,
    /// Gossip and failure detection.
    #[serde(default)]
    pub membership: MembershipSettings,
    /// Coordination of requests.
    #[serde(default)]
    pub replication: ReplicationSettings,
    /// Anti-entropy exchanges between owners.
    #[serde(default)]
    pub exchange: ExchangeSettings,
    /// Hints for owners that cannot be reached.
    #[serde(default)]
    pub hints: HintSettings,
}

macro_rules! settings_table {
    ($(#[$meta:meta])* $name:ident { $($(#[$field_meta:meta])* $field:ident: $type:ty),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($(#[$field_meta])* pub $field: Option<$type>),+
        }

        impl $name {
            fn or(self, other: $name) -> $name {
                $name { $($field: self.$field.or(other.$field)),+ }
            }
        }
    };
}

settings_table! {
    /// The table `[log]`; see [`LogConfig`].
    LogSettings {
        /// `text` or `json`.
        format: LogFormat,
        /// A level, or filter directives.
        level: String,
    }
}
settings_table! {
    /// The table `[disk]`; see [`DiskOptions`].
    DiskSettings {
        /// Size of a log segment in bytes.
        segment_bytes: u64,
        /// Bytes of log after which a checkpoint is made.
        checkpoint_bytes: u64,
        /// Time after which a checkpoint is made.
        checkpoint_interval_ms: u64,
        /// Memory of new records above which they are written to the store.
        memtable_bytes: u64,
        /// Memory of new records above which updates are refused.
        backlog_bytes_max: u64,
        /// Free bytes on the file system below which writes are refused.
        free_space_floor_bytes: u64,
        /// Memory for memtable, record cache and sled's pages, in bytes.
        cache_bytes: u64,
        /// Memory for the latest changes, from which watches resume.
        history_bytes: u64,
        /// Size in bytes from which on a record is stored in a file of its own.
        large_record_bytes: u64,
        /// Size of the store, in percent of the live data, above which it is rewritten.
        compact_percent: u64,
        /// Size of the store in bytes below which it is never rewritten.
        compact_floor_bytes: u64,
        /// Live data copied per second while the store is rewritten.
        compact_bytes_per_second: u64,
        /// Live data read per second by the scrub.
        scrub_bytes_per_second: u64,
    }
}
settings_table! {
    /// The table `[limits]`; see [`Limits`].
    LimitSettings {
        /// Maximum length of a key in bytes.
        key_bytes_max: usize,
        /// Maximum length of a value in bytes.
        value_bytes_max: usize,
        /// Maximum size of a record in bytes.
        record_bytes_max: u64,
        /// Maximum number of concurrent values of a key.
        siblings_max: usize,
        /// Maximum number of actors in a context.
        context_entries_max: usize,
    }
}
settings_table! {
    /// The table `[membership]`; see [`MembershipConfig`].
    MembershipSettings {
        /// Interval between two rounds of gossip.
        period_ms: u64,
        /// Number of nodes that monitor each node.
        observers: usize,
        /// Silence of a node after which it is probed through other nodes.
        silence_max_ms: u64,
        /// Time from the suspicion of a node until it counts as down.
        suspicion_ms: u64,
        /// Number of members that left or died and are still remembered.
        book_max: usize,
    }
}
settings_table! {
    /// The table `[replication]`; see [`ReplicationConfig`].
    ReplicationSettings {
        /// Maximum number of concurrent requests.
        requests_max: usize,
        /// Time after which an unanswered message is sent again.
        resend_after_ms: u64,
        /// Minimum time after which a read from a slow replica is hedged.
        hedge_min_ms: u64,
    }
}

settings_table! {
    /// The table `[exchange]`; see [`ExchangeConfig`].
    ExchangeSettings {
        /// Interval between two exchanges with an owner that had equal contents.
        cycle_ms: u64,
        /// Maximum number of records sent per second.
        keys_per_second: u64,
        /// Maximum number of bytes sent per second.
        bytes_per_second: u64,
    }
}

settings_table! {
    /// The table `[hints]`; see [`HintConfig`].
    HintSettings {
        /// Maximum size of all hints in bytes.
        bytes_max: u64,
        /// Maximum size of the hints for one owner in bytes.
        bytes_per_target_max: u64,
        /// Interval between two checks for hints that can be replayed.
        replay_every_ms: u64,
        /// Maximum number of hints replayed after each check.
        replay_batch: usize,
    }
}

/// The configuration cannot be used. Nothing was started.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("the configuration {} cannot be read: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        error: std::io::Error,
    },
    /// The file is malformed. The message names the line, and for an unknown setting lists the known ones.
    #[error("the configuration {} is not understood: {error}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Where and why.
        error: Box<toml::de::Error>,
    },
    /// A setting has an invalid value.
    #[error("{setting}: {reason}")]
    Setting {
        /// The name of the setting.
        setting: &'static str,
        /// What is wrong with it.
        reason: String,
    },
}

/// Reads a TOML file.
pub fn load_toml<T: DeserializeOwned>(path: &Path) -> Result<T, ConfigError> {
    let text =
        std::fs::read_to_string(path).map_err(|error| ConfigError::File { path: path.to_owned(), error })?;
    if holds_private_key(&text) {
        // Errors of the TOML parser quote the line that they are about, which would reveal the key.
        let error =
            std::io::Error::other("it holds a private key; give the name of the key's file (key = \"FILE\")");
        return Err(ConfigError::File { path: path.to_owned(), error });
    }
    let syntax = |error| ConfigError::Syntax { path: path.to_owned(), error: Box::new(error) };
    toml::from_str(&text).map_err(syntax)
}

impl Settings {
    /// Reads a file.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        load_toml(path)
    }

    /// Combines two sources: these settings, and those of `other` that are not set here.
    #[must_use]
    pub fn or(self, other: Settings) -> Settings {
        Settings {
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
            log: self.log.or(other.log),
            disk: self.disk.or(other.disk),
            limits: self.limits.or(other.limits),
            membership: self.membership.or(other.membership),
            replication: self.replication.or(other.replication),
            exchange: self.exchange.or(other.exchange),
            hints: self.hints.or(other.hints),
        }
    }

    /// Checks all settings and fills in the defaults. Resolves the host names for the first time.
    pub fn resolve(self) -> Result<ServerConfig, ConfigError> {
        let setting = |setting, reason: String| ConfigError::Setting { setting, reason };
        let data =
            self.data.ok_or_else(|| setting("data", "say where the data lives: --data DIR".to_owned()))?;
        let listen = listen_address(self.listen.as_deref().unwrap_or(ADDRESS_DEFAULT))?;
        let advertise = self.advertise.unwrap_or_default();
        if listen.ip().is_unspecified() && advertise.is_empty() {
            let reason = format!("{listen} is no address that others can reach; add --advertise HOST:PORT");
            return Err(setting("listen", reason));
        }
        let names = HostNames::new(&self.seeds.unwrap_or_default(), &advertise, listen, Resolver::default())?;
        if self.found == Some(0) {
            return Err(setting("found", "a cluster is founded with at least one node".to_owned()));
        }
        // The default name is the listen address: it is unique, and operators recognise it.
        let default_name = || listen.to_string().replace([':', '[', ']'], "-").trim_matches('-').to_owned();
        if listen.port() == 0 && self.name.is_none() {
            let reason =
                "a node whose port the system chooses needs a name of its own: --name NAME".to_owned();
            return Err(setting("name", reason));
        }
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
        node.exchange = self.exchange.resolve()?;
        node.hints = self.hints.resolve()?;
        let credentials = match (self.ca, self.cert, self.key) {
            (None, None, None) => None,
            (Some(ca), Some(certificate), Some(key)) => Some(CredentialFiles { ca, certificate, key }),
            _ => {
                let reason =
                    "ca, cert and key go together: give all three, or none for the development authority";
                return Err(setting("ca, cert, key", reason.to_owned()));
            }
        };
        let log = LogConfig::default();
        Ok(ServerConfig {
            node,
            cluster: self.cluster.unwrap_or_else(|| CLUSTER_DEFAULT.to_owned()),
            data,
            listen,
            names,
            credentials,
            faults: self.faults.unwrap_or(false),
            recover: self.recover.unwrap_or(false),
            disk: self.disk.resolve()?,
            log: LogConfig {
                format: self.log.format.unwrap_or(log.format),
                level: self.log.level.unwrap_or(log.level),
            },
        })
    }
}

impl LimitSettings {
    fn resolve(self) -> Result<Limits, ConfigError> {
        let default = Limits::default();
        let limits = Limits {
            key_bytes_max: self.key_bytes_max.unwrap_or(default.key_bytes_max),
            value_bytes_max: self.value_bytes_max.unwrap_or(default.value_bytes_max),
            record_bytes_max: self.record_bytes_max.unwrap_or(default.record_bytes_max),
            siblings_max: self.siblings_max.unwrap_or(default.siblings_max),
            context_entries_max: self.context_entries_max.unwrap_or(default.context_entries_max),
        };
        limits.check().map_err(|reason| ConfigError::Setting { setting: "limits", reason })?;
        Ok(limits)
    }
}

impl MembershipSettings {
    fn resolve(self) -> Result<MembershipConfig, ConfigError> {
        let default = MembershipConfig::default();
        if self.period_ms == Some(0) || self.observers == Some(0) {
            let reason = "period_ms and observers are at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "membership", reason });
        }
        let period = self.period_ms.map_or(default.period, Duration::from_millis);
        let silence_max = self.silence_max_ms.map_or(default.silence_max, Duration::from_millis);
        if silence_max < period {
            let reason = format!(
                "silence_max_ms is {} and has to be at least period_ms = {}, or nobody is ever heard often enough to count \
                 as reachable",
                silence_max.as_millis(),
                period.as_millis()
            );
            return Err(ConfigError::Setting { setting: "membership", reason });
        }
        Ok(MembershipConfig {
            period,
            observers: self.observers.unwrap_or(default.observers),
            silence_max,
            suspicion: self.suspicion_ms.map_or(default.suspicion, Duration::from_millis),
            book_max: self.book_max.unwrap_or(default.book_max),
        })
    }
}

impl ReplicationSettings {
    fn resolve(self) -> Result<ReplicationConfig, ConfigError> {
        let default = ReplicationConfig::default();
        if self.requests_max == Some(0) || self.resend_after_ms == Some(0) {
            let reason = "requests_max and resend_after_ms are at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "replication", reason });
        }
        Ok(ReplicationConfig {
            requests_max: self.requests_max.unwrap_or(default.requests_max),
            resend_after: self.resend_after_ms.map_or(default.resend_after, Duration::from_millis),
            hedge_min: self.hedge_min_ms.map_or(default.hedge_min, Duration::from_millis),
        })
    }
}

impl ExchangeSettings {
    fn resolve(self) -> Result<ExchangeConfig, ConfigError> {
        let default = ExchangeConfig::default();
        if [self.cycle_ms, self.keys_per_second, self.bytes_per_second].contains(&Some(0)) {
            let reason = "cycle_ms, keys_per_second and bytes_per_second are at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "exchange", reason });
        }
        Ok(ExchangeConfig {
            cycle: self.cycle_ms.map_or(default.cycle, Duration::from_millis),
            keys_per_second: self.keys_per_second.unwrap_or(default.keys_per_second),
            bytes_per_second: self.bytes_per_second.unwrap_or(default.bytes_per_second),
        })
    }
}

impl HintSettings {
    fn resolve(self) -> Result<HintConfig, ConfigError> {
        let default = HintConfig::default();
        let wrong = |reason: &str| ConfigError::Setting { setting: "hints", reason: reason.to_owned() };
        if self.replay_every_ms == Some(0) || self.replay_batch == Some(0) {
            return Err(wrong(
                "replay_every_ms and replay_batch are at least 1; bytes_max = 0 keeps no hints",
            ));
        }
        let bytes_max = self.bytes_max.unwrap_or(default.bytes_max);
        if self.bytes_per_target_max.is_some_and(|bytes| bytes > bytes_max) {
            return Err(wrong("bytes_per_target_max is at most bytes_max"));
        }
        Ok(HintConfig {
            bytes_max,
            bytes_per_target_max: self.bytes_per_target_max.unwrap_or(bytes_max / 2),
            replay_every: self.replay_every_ms.map_or(default.replay_every, Duration::from_millis),
            replay_batch: self.replay_batch.unwrap_or(default.replay_batch),
        })
    }
}

impl DiskSettings {
    fn resolve(self) -> Result<DiskOptions, ConfigError> {
        let default = DiskOptions::default();
        if self.segment_bytes.is_some_and(|bytes| bytes < 64 << 10) {
            let reason = "a segment of the log has at least 65536 bytes".to_owned();
            return Err(ConfigError::Setting { setting: "disk.segment_bytes", reason });
        }
        if self.compact_bytes_per_second == Some(0) {
            let reason = "a store is copied at some pace; compact_percent = 0 never rewrites it".to_owned();
            return Err(ConfigError::Setting { setting: "disk.compact_bytes_per_second", reason });
        }
        Ok(DiskOptions {
            segment_bytes: self.segment_bytes.unwrap_or(default.segment_bytes),
            checkpoint_bytes: self.checkpoint_bytes.unwrap_or(default.checkpoint_bytes),
            checkpoint_interval: self
                .checkpoint_interval_ms
                .map_or(default.checkpoint_interval, Duration::from_millis),
            memtable_bytes: self.memtable_bytes.unwrap_or(default.memtable_bytes),
            backlog_bytes_max: self.backlog_bytes_max.unwrap_or(default.backlog_bytes_max),
            free_space_floor: self.free_space_floor_bytes.unwrap_or(default.free_space_floor),
            cache_bytes: self.cache_bytes.unwrap_or(default.cache_bytes),
            history_bytes: self.history_bytes.unwrap_or(default.history_bytes),
            large_record_bytes: self.large_record_bytes.unwrap_or(default.large_record_bytes),
            compact_percent: self.compact_percent.unwrap_or(default.compact_percent),
            compact_floor_bytes: self.compact_floor_bytes.unwrap_or(default.compact_floor_bytes),
            compact_bytes_per_second: self
                .compact_bytes_per_second
                .unwrap_or(default.compact_bytes_per_second),
            scrub_bytes_per_second: self.scrub_bytes_per_second.unwrap_or(default.scrub_bytes_per_second),
            ..default
        })
    }
}

/// Resolves the `HOST:PORT` to listen on.
fn listen_address(text: &str) -> Result<SocketAddr, ConfigError> {
    let wrong = |reason| ConfigError::Setting { setting: "listen", reason };
    let found =
        text.to_socket_addrs().map_err(|error| wrong(format!("{text:?} is no HOST:PORT: {error}")))?;
    let mut found: Vec<_> = found.collect();
    // A name like `localhost` may have IPv4 and IPv6 addresses; IPv4 comes first because it works in most networks.
    found.sort_by_key(SocketAddr::is_ipv6);
    let listen = found.first().copied().ok_or_else(|| wrong(format!("{text:?} has no address")))?;
    match host_names::explain_unusable_address(listen, true).filter(|_| !listen.ip().is_unspecified()) {
        Some(reason) => Err(wrong(reason)),
        None => Ok(listen),
    }
}

#[cfg(test)]
mod tests;
