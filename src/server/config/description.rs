//! Lists settings by name, and says which of them can change without a restart.

use std::collections::BTreeMap;
use std::fmt::Display;

use starling_core::causality::ClusterSecret;
use starling_core::config::NodeConfig;

use super::secrets::BOOTSTRAP;
use super::{ServerConfig, Settings};

fn by_name(settings: &[(&str, &dyn Display)]) -> BTreeMap<String, String> {
    settings.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())).collect()
}

impl ServerConfig {
    /// The settings that a running node applies without a restart.
    #[must_use]
    pub fn live_settings(&self) -> BTreeMap<String, String> {
        let ServerConfig {
            node: NodeConfig { limits, replication, antientropy, hints, secrets, .. },
            disk,
            log,
            ..
        } = self;
        let secrets = if secrets.is_empty() { &[None] } else { &secrets[..] };
        let secrets = secrets
            .iter()
            .map(|secret| secret.as_ref().map_or(BOOTSTRAP.to_owned(), ClusterSecret::fingerprint));
        let mut settings = by_name(&[
            ("secrets", &Vec::from_iter(secrets).join(" ")),
            ("http.public_metrics", &self.http.public_metrics),
            ("http.origins", &format!("{:?}", self.http.origins)),
            ("http.connections_max", &self.http.connections_max),
            ("log.level", &log.level),
            ("disk.checkpoint_bytes", &disk.checkpoint_bytes),
            ("disk.memtable_bytes", &disk.memtable_bytes),
            ("disk.backlog_bytes_max", &disk.backlog_bytes_max),
            ("disk.free_space_floor_bytes", &disk.free_space_floor),
            ("disk.warm_up_max_ms", &disk.warm_up_max.as_millis()),
            ("disk.history_bytes", &disk.history_bytes),
            ("disk.compact_percent", &disk.compact_percent),
            ("disk.compact_floor_bytes", &disk.compact_floor_bytes),
            ("disk.compact_bytes_per_second", &disk.compact_bytes_per_second),
            ("limits.key_bytes_max", &limits.key_bytes_max),
            ("limits.value_bytes_max", &limits.value_bytes_max),
            ("limits.record_bytes_max", &limits.record_bytes_max),
            ("limits.siblings_max", &limits.siblings_max),
            ("limits.context_entries_max", &limits.context_entries_max),
            ("replication.requests_max", &replication.requests_max),
            ("replication.resend_after_ms", &replication.resend_after.as_millis()),
            ("replication.hedge_min_ms", &replication.hedge_min.as_millis()),
            ("replication.staleness_sample_per_mille", &replication.staleness_sample_per_mille),
            ("exchange.keys_per_second", &antientropy.keys_per_second),
            ("exchange.bytes_per_second", &antientropy.bytes_per_second),
            ("hints.bytes_max", &hints.bytes_max),
            ("hints.bytes_per_target_max", &hints.bytes_per_target_max),
            ("hints.replay_every_ms", &hints.replay_every.as_millis()),
            ("hints.replay_batch", &hints.replay_batch),
        ]);
        for (name, value, default) in self.ignored.all() {
            settings.insert(name.to_owned(), value.unwrap_or(default).to_string());
        }
        settings
    }

    /// The settings that are only read at startup and are usually the same on all nodes.
    #[must_use]
    pub fn start_settings(&self) -> BTreeMap<String, String> {
        let ServerConfig { node: NodeConfig { membership, antientropy, .. }, disk, log, .. } = self;
        by_name(&[
            ("http.http3", &self.http.http3),
            ("redis.prefix", &format!("{:?}", self.redis.prefix)),
            ("redis.connections_max", &self.redis.connections_max),
            ("faults", &self.faults),
            ("log.format", &format!("{:?}", log.format).to_lowercase()),
            ("disk.segment_bytes", &disk.segment_bytes),
            ("disk.checkpoint_interval_ms", &disk.checkpoint_interval.as_millis()),
            ("disk.cache_bytes", &disk.cache_bytes),
            ("disk.scrub_bytes_per_second", &disk.scrub_bytes_per_second),
            ("membership.period_ms", &membership.period.as_millis()),
            ("membership.observers", &membership.observers),
            ("membership.silence_max_ms", &membership.silence_max.as_millis()),
            ("membership.suspicion_ms", &membership.suspicion.as_millis()),
            ("membership.book_max", &membership.book_max),
            ("exchange.cycle_ms", &antientropy.cycle.as_millis()),
        ])
    }
}

impl Settings {
    /// The names of the node-specific settings that differ from `started`, the settings at startup. Changing
    /// any of them needs a restart.
    pub fn changed_own(&self, started: &Settings) -> impl Iterator<Item = &'static str> {
        [
            ("http.listen", self.http.listen != started.http.listen),
            ("http.listen_tls", self.http.listen_tls != started.http.listen_tls),
            ("redis.listen", self.redis.listen != started.redis.listen),
            ("redis.listen_tls", self.redis.listen_tls != started.redis.listen_tls),
            ("data", self.data != started.data),
            ("listen", self.listen != started.listen),
            ("advertise", self.advertise != started.advertise),
            ("seeds", self.seeds != started.seeds),
            ("join", self.join != started.join),
            ("name", self.name != started.name),
            ("cluster", self.cluster != started.cluster),
        ]
        .into_iter()
        .filter_map(|(name, is_changed)| is_changed.then_some(name))
    }
}
