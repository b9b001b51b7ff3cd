//! Lists settings by name, and says which of them can change without a restart.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::table_macros::TakesEffect;
use super::tables::{
    AntiEntropySettings, DiskSettings, HintSettings, LimitSettings, MembershipSettings, ReplicationSettings,
};
use super::{ServerConfig, Settings};

fn by_name(settings: &[(&str, &dyn Display)]) -> BTreeMap<String, String> {
    settings.iter().map(|(name, value)| ((*name).to_owned(), value.to_string())).collect()
}

impl ServerConfig {
    /// The settings that a running node applies without a restart.
    #[must_use]
    pub fn live_settings(&self) -> BTreeMap<String, String> {
        let mut settings = by_name(&[
            ("http.public_metrics", &self.http.public_metrics),
            ("http.origins", &format!("{:?}", self.http.origins)),
            ("http.connections_max", &self.http.connections_max),
            ("revoked", &format!("{:?}", self.revoked)),
            ("log.level", &self.log.level),
        ]);
        settings.extend(self.tuning(TakesEffect::Live));
        settings
    }

    /// The settings that are only read at startup and are usually the same on all nodes.
    #[must_use]
    pub fn start_settings(&self) -> BTreeMap<String, String> {
        let mut settings = by_name(&[
            ("http.http3", &self.http.http3),
            ("redis.prefix", &format!("{:?}", self.redis.prefix)),
            ("redis.connections_max", &self.redis.connections_max),
            ("redis.pipelines", if self.redis.has_concurrent_pipelines { &"concurrent" } else { &"ordered" }),
            ("redis.allow_non_atomic", &self.redis.allow_non_atomic),
            ("redis.allow_full_flush", &self.redis.allow_full_flush),
            ("faults", &self.faults),
            ("log.format", &format!("{:?}", self.log.format).to_lowercase()),
        ]);
        settings.extend(self.tuning(TakesEffect::AtStart));
        settings
    }

    fn tuning(&self, wanted: TakesEffect) -> impl Iterator<Item = (String, String)> {
        let tables = [
            DiskSettings::describe(&self.disk),
            LimitSettings::describe(&self.node.limits),
            MembershipSettings::describe(&self.node.membership),
            ReplicationSettings::describe(&self.node.replication),
            AntiEntropySettings::describe(&self.node.antientropy),
            HintSettings::describe(&self.node.hints),
        ];
        tables
            .into_iter()
            .flatten()
            .filter_map(move |(name, value, when)| (when == wanted).then_some((name, value)))
    }
}

impl Settings {
    /// The names of the node-specific settings that differ from `started`, the settings at startup. Changing
    /// any of them needs a restart.
    pub fn changed_own(&self, started: &Settings) -> impl Iterator<Item = &'static str> {
        [
            ("http.listen", self.http.listen != started.http.listen),
            ("http.listen_tls", self.http.listen_tls != started.http.listen_tls),
            ("http.listen_metrics", self.http.listen_metrics != started.http.listen_metrics),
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
