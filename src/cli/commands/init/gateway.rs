//! The settings of an application's gateway.

use std::net::SocketAddr;

use starling_redis::Pipelines;
use starling_transport::address::{METRICS_PORT, complete};

use crate::args::redis::AllowArgs;

#[derive(Debug, clap::Args)]
#[group(requires = "app", args = ["prefix", "redis_port", "pipelines", "allow_non_atomic", "allow_full_flush", "metrics"])]
pub(super) struct GatewayOptions {
    /// The key prefix that the application is limited to [default: NAME/, or as before a revocation]
    #[arg(long)]
    pub(super) prefix: Option<String>,
    /// The loopback port of the application's gateway [default: 6379]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1_024..))]
    redis_port: Option<u16>,
    /// Whether the gateway overlaps a connection's commands: ordered or concurrent [default: ordered]
    #[arg(long, value_name = "MODE")]
    pipelines: Option<Pipelines>,
    #[command(flatten)]
    allow: AllowArgs,
    /// Where the gateway serves its metrics, such as 0.0.0.0:7481 [default: nowhere]
    #[arg(long, value_name = "IP:PORT", value_parser = |text: &str| complete(text, METRICS_PORT).parse::<SocketAddr>())]
    metrics: Option<SocketAddr>,
}

impl GatewayOptions {
    /// The contents of a new `gateway.env`.
    pub(super) fn default_environment(prefix: &str) -> String {
        format!(
            "# See `starling gateway --help`. Changes need a restart.\n\
             PREFIX='{prefix}'\nREDIS=127.0.0.1:6379\nPIPELINES={}\nOPTIONS=''\n",
            Pipelines::default()
        )
    }

    /// Replaces the lines of a `gateway.env` for which an option was given.
    pub(super) fn apply_to(&self, environment: &str) -> String {
        let given = [
            ("PREFIX=", self.prefix.as_ref().map(|prefix| format!("'{prefix}'"))),
            ("REDIS=", self.redis_port.map(|port| format!("127.0.0.1:{port}"))),
            ("PIPELINES=", self.pipelines.map(|mode| mode.to_string())),
            ("OPTIONS=", self.merge_options(environment)),
        ];
        let apply = |line: &str| match given.iter().find(|(name, _)| line.starts_with(name)) {
            Some((name, Some(value))) => format!("{name}{value}\n"),
            _ => format!("{line}\n"),
        };
        environment.lines().map(apply).collect()
    }

    /// The value of `OPTIONS` with the given flags added, if there are any.
    fn merge_options(&self, environment: &str) -> Option<String> {
        let metrics = self.metrics.map(|address| format!("--metrics={address}"));
        let given = Vec::from_iter(self.allow.flags().into_iter().chain(metrics.as_deref()));
        let is_replaced = |old: &str| given.iter().any(|new| new.split('=').next() == old.split('=').next());
        let kept = Vec::from_iter(options_in(environment).filter(|old| !is_replaced(old)));
        (!given.is_empty()).then(|| format!("'{}'", [kept, given].concat().join(" ")))
    }

    /// Whether any option other than the prefix was given.
    pub(super) fn changes_gateway(&self) -> bool {
        self.redis_port.is_some()
            || self.pipelines.is_some()
            || self.metrics.is_some()
            || !self.allow.flags().is_empty()
    }
}

/// The words of `OPTIONS` in a `gateway.env`.
pub(super) fn options_in(environment: &str) -> impl Iterator<Item = &str> {
    let value = environment.lines().rev().find_map(|line| line.strip_prefix("OPTIONS="));
    value.unwrap_or_default().trim().trim_matches(['\'', '"']).split_whitespace()
}
