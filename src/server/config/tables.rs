//! The tables of the configuration file, with their validation and defaults.

use std::path::PathBuf;

use starling_core::config::{AntiEntropyConfig, HintConfig, Limits, MembershipConfig, ReplicationConfig};
use starling_disk::DiskOptions;
use starling_transport::address::{HTTP_PORT, METRICS_PORT, NODE_PORT, REDIS_PORT};

use super::table_macros::{settings_table, tuning_table};
use super::{ConfigError, HttpConfig, LogFormat, RedisConfig, listen_address};

settings_table! {
    /// The table `[log]`; see [`LogConfig`](super::LogConfig).
    LogSettings {
        /// `text` or `json`.
        format: LogFormat,
        /// A level, or filter directives.
        level: String,
    }
}
tuning_table! {
    "disk": DiskSettings => DiskOptions {
        /// Size of a log segment in bytes.
        segment_bytes: u64 => segment_bytes (AtStart),
        /// Make a checkpoint after this many bytes of log.
        checkpoint_bytes: u64 => checkpoint_bytes (Live),
        /// Make a checkpoint after this time.
        checkpoint_interval_ms: u64 => checkpoint_interval (AtStart),
        /// Flush the memtable when it exceeds this size.
        memtable_bytes: u64 => memtable_bytes (Live),
        /// Refuse updates when the memtable and the unsynced log exceed this size.
        backlog_bytes_max: u64 => backlog_bytes_max (Live),
        /// Refuse writes when the file system has fewer free bytes than this.
        free_space_floor_bytes: u64 => free_space_floor (Live),
        /// Maximum time that startup spends reading the store before the node serves.
        warm_up_max_ms: u64 => warm_up_max (Live),
        /// Memory for the memtable, the record cache and sled's pages.
        cache_bytes: u64 => cache_bytes (AtStart),
        /// Memory for the change history, from which watches resume.
        history_bytes: u64 => history_bytes (Live),
        /// Compact the value log when its size exceeds this percentage of its live data.
        compact_percent: u64 => compact_percent (Live),
        /// Do not compact a value log that is smaller than this.
        compact_floor_bytes: u64 => compact_floor_bytes (Live),
        /// Rate limit for compaction, in bytes moved.
        compact_bytes_per_second: u64 => compact_bytes_per_second (Live),
        /// Rate limit for the scrub, in bytes of live data.
        scrub_bytes_per_second: u64 => scrub_bytes_per_second (AtStart),
    }
}
tuning_table! {
    "limits": LimitSettings => Limits {
        /// Maximum length of a key in bytes.
        key_bytes_max: usize => key_bytes_max (Live),
        /// Maximum length of a value in bytes.
        value_bytes_max: usize => value_bytes_max (Live),
        /// Maximum size of a record in bytes.
        record_bytes_max: u64 => record_bytes_max (Live),
        /// Maximum number of concurrent values of a key.
        siblings_max: usize => siblings_max (Live),
        /// Maximum number of actors in a context.
        context_entries_max: usize => context_entries_max (Live),
    }
}
tuning_table! {
    "membership": MembershipSettings => MembershipConfig {
        /// Interval between gossip rounds.
        period_ms: u64 => period (AtStart),
        /// Number of nodes that monitor each node.
        observers: usize => observers (AtStart),
        /// How long a node may be silent before it is probed through other nodes.
        silence_max_ms: u64 => silence_max (AtStart),
        /// How long a node is suspect before it counts as down.
        suspicion_ms: u64 => suspicion (AtStart),
        /// Maximum number of departed or failed members to remember.
        book_max: usize => book_max (AtStart),
        /// Interval between keep-alives on an idle connection to another node.
        keep_alive_ms: u64 => keep_alive (AtStart),
    }
}
tuning_table! {
    "replication": ReplicationSettings => ReplicationConfig {
        /// Maximum number of concurrent requests.
        requests_max: usize => requests_max (Live),
        /// Time after which an unanswered message is resent.
        resend_after_ms: u64 => resend_after (Live),
        /// Minimum delay before a read from a slow replica is hedged.
        hedge_min_ms: u64 => hedge_min (Live),
        /// Of every thousand single-replica reads, how many are checked for staleness against a majority
        /// read.
        staleness_sample_per_mille: u32 => staleness_sample_per_mille (Live),
    }
}

tuning_table! {
    "exchange": AntiEntropySettings => AntiEntropyConfig {
        /// Interval between anti-entropy sessions with a replica that was in sync.
        cycle_ms: u64 => cycle (AtStart),
        /// Maximum number of records sent per second.
        keys_per_second: u64 => keys_per_second (Live),
        /// Maximum number of bytes sent per second.
        bytes_per_second: u64 => bytes_per_second (Live),
    }
}

tuning_table! {
    "hints": HintSettings => HintConfig {
        /// Maximum size of all hints in bytes.
        bytes_max: u64 => bytes_max (Live),
        /// Maximum size of the hints for one replica in bytes.
        bytes_per_target_max: u64 => bytes_per_target_max (Live),
        /// Interval between checks for hints that can be replayed.
        replay_every_ms: u64 => replay_every (Live),
        /// Maximum number of hints replayed after each check.
        replay_batch: usize => replay_batch (Live),
    }
}

settings_table! {
    /// The table `[http]`; see [`HttpConfig`].
    HttpSettings {
        /// Whether to serve HTTP/3 on the node's main port.
        http3: bool,
        /// `HOST:PORT` for HTTP/1.1 without TLS.
        listen: String,
        /// `HOST:PORT` for HTTP/1.1 with TLS.
        listen_tls: String,
        /// `HOST:PORT` for only probes and metrics.
        listen_metrics: String,
        /// The bearer token file.
        tokens: PathBuf,
        /// Whether the TCP addresses serve `/metrics` without credentials.
        public_metrics: bool,
        /// The allowed CORS origins.
        origins: Vec<String>,
        /// Maximum number of open connections per listener.
        connections_max: usize,
    }
}

impl HttpSettings {
    pub(super) fn resolve(self) -> Result<HttpConfig, ConfigError> {
        let wrong = |reason| ConfigError::Setting { setting: "http", reason };
        if self.connections_max == Some(0) {
            return Err(wrong("connections_max must be at least 1".to_owned()));
        }
        let origin = |text: String| {
            let origin = text.trim().trim_end_matches('/').to_ascii_lowercase();
            let is_valid = origin
                .split_once("://")
                .is_some_and(|(_, host)| !host.is_empty() && !host.contains(['/', '*']));
            is_valid.then_some(origin).ok_or_else(|| {
                wrong(format!("{text:?} is not a valid origin; expected a URL such as https://app.example"))
            })
        };
        Ok(HttpConfig {
            http3: self.http3.unwrap_or(true),
            listen: self.listen.map(|text| listen_address("http.listen", &text, HTTP_PORT)).transpose()?,
            listen_tls: self
                .listen_tls
                .map(|text| listen_address("http.listen_tls", &text, NODE_PORT))
                .transpose()?,
            listen_metrics: self
                .listen_metrics
                .map(|text| listen_address("http.listen_metrics", &text, METRICS_PORT))
                .transpose()?,
            tokens: self.tokens,
            public_metrics: self.public_metrics.unwrap_or(true),
            origins: self.origins.into_iter().flatten().map(origin).collect::<Result<_, _>>()?,
            connections_max: self.connections_max.unwrap_or(400),
        })
    }
}

settings_table! {
    /// The table `[redis]`; see [`RedisConfig`].
    RedisSettings {
        /// `HOST:PORT` without TLS.
        listen: String,
        /// `HOST:PORT` with TLS.
        listen_tls: String,
        /// Prepended to every key.
        prefix: String,
        /// Maximum number of open connections.
        connections_max: usize,
        /// `ordered` or `concurrent`.
        pipelines: String,
        /// Whether a transaction, `MSET` or `RENAME` on several keys runs key by key.
        allow_non_atomic: bool,
        /// Whether a flush may delete all keys of the cluster.
        allow_full_flush: bool,
    }
}

impl RedisSettings {
    pub(super) fn resolve(self) -> Result<RedisConfig, ConfigError> {
        let wrong = |reason: &str| ConfigError::Setting { setting: "redis", reason: reason.to_owned() };
        if self.connections_max == Some(0) {
            return Err(wrong("connections_max must be at least 1"));
        }
        if self.prefix.as_deref() == Some("") {
            return Err(wrong("prefix must not be empty; omit it to serve all keys"));
        }
        let has_concurrent_pipelines = match self.pipelines.as_deref() {
            None | Some("ordered") => false,
            Some("concurrent") => true,
            Some(_) => return Err(wrong("pipelines must be ordered or concurrent")),
        };
        Ok(RedisConfig {
            has_concurrent_pipelines,
            allow_non_atomic: self.allow_non_atomic.unwrap_or(false),
            allow_full_flush: self.allow_full_flush.unwrap_or(false),
            listen: self.listen.map(|text| listen_address("redis.listen", &text, REDIS_PORT)).transpose()?,
            listen_tls: self
                .listen_tls
                .map(|text| listen_address("redis.listen_tls", &text, REDIS_PORT))
                .transpose()?,
            prefix: self.prefix.unwrap_or_default(),
            connections_max: self.connections_max.unwrap_or(1_000),
        })
    }
}

impl LimitSettings {
    pub(super) fn resolve(self) -> Result<Limits, ConfigError> {
        let limits = self.with_defaults();
        limits.check().map_err(|reason| ConfigError::Setting { setting: "limits", reason })?;
        Ok(limits)
    }
}

impl MembershipSettings {
    pub(super) fn resolve(self) -> Result<MembershipConfig, ConfigError> {
        if self.period_ms == Some(0) || self.observers == Some(0) {
            let reason = "period_ms and observers must be at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "membership", reason });
        }
        if self.keep_alive_ms.is_some_and(|millis| !(1_000..=3_600_000).contains(&millis)) {
            let reason = "must be between 1000 (a second) and 3600000 (an hour)".to_owned();
            return Err(ConfigError::Setting { setting: "membership.keep_alive_ms", reason });
        }
        let config @ MembershipConfig { period, silence_max, .. } = self.with_defaults();
        if silence_max < period {
            let reason = format!(
                "silence_max_ms is {} but must be at least period_ms = {}, or healthy nodes would be \
                 considered unreachable",
                silence_max.as_millis(),
                period.as_millis()
            );
            return Err(ConfigError::Setting { setting: "membership", reason });
        }
        Ok(config)
    }
}

impl ReplicationSettings {
    pub(super) fn resolve(self) -> Result<ReplicationConfig, ConfigError> {
        if self.requests_max == Some(0) || self.resend_after_ms == Some(0) {
            let reason = "requests_max and resend_after_ms must be at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "replication", reason });
        }
        if self.staleness_sample_per_mille > Some(1_000) {
            let reason = "staleness_sample_per_mille must be at most 1000".to_owned();
            return Err(ConfigError::Setting { setting: "replication", reason });
        }
        Ok(self.with_defaults())
    }
}

impl AntiEntropySettings {
    pub(super) fn resolve(self) -> Result<AntiEntropyConfig, ConfigError> {
        if [self.cycle_ms, self.keys_per_second, self.bytes_per_second].contains(&Some(0)) {
            let reason = "cycle_ms, keys_per_second and bytes_per_second must be at least 1".to_owned();
            return Err(ConfigError::Setting { setting: "exchange", reason });
        }
        let mut config = self.with_defaults();
        if self.keys_per_second.or(self.bytes_per_second).is_some() {
            config.idle_speedup = 1;
        }
        Ok(config)
    }
}

impl HintSettings {
    pub(super) fn resolve(self) -> Result<HintConfig, ConfigError> {
        let wrong = |reason: &str| ConfigError::Setting { setting: "hints", reason: reason.to_owned() };
        if self.replay_every_ms == Some(0) || self.replay_batch == Some(0) {
            return Err(wrong(
                "replay_every_ms and replay_batch must be at least 1; to disable hints, set bytes_max = 0",
            ));
        }
        let config @ HintConfig { bytes_max, .. } = self.with_defaults();
        let per_target = self.bytes_per_target_max.map(|_| config.bytes_per_target_max);
        if per_target > Some(bytes_max) {
            return Err(wrong("bytes_per_target_max must be at most bytes_max"));
        }
        Ok(HintConfig { bytes_per_target_max: per_target.unwrap_or(bytes_max / 2), ..config })
    }
}

impl DiskSettings {
    /// Lowers the defaults if they would not fit into `memory_limit`.
    pub(super) fn resolve(mut self, memory_limit: Option<u64>) -> Result<DiskOptions, ConfigError> {
        if self.segment_bytes.is_some_and(|bytes| bytes < 64 << 10) {
            let reason = "must be at least 65536".to_owned();
            return Err(ConfigError::Setting { setting: "disk.segment_bytes", reason });
        }
        if self.compact_bytes_per_second == Some(0) {
            let reason =
                "must be at least 1; to compact only when space is short, set compact_percent = 0".to_owned();
            return Err(ConfigError::Setting { setting: "disk.compact_bytes_per_second", reason });
        }
        if let Some(fitted) = memory_limit.map(DiskOptions::within_memory) {
            self.cache_bytes.get_or_insert(fitted.cache_bytes);
            self.backlog_bytes_max.get_or_insert(fitted.backlog_bytes_max);
        }
        Ok(self.with_defaults())
    }
}
