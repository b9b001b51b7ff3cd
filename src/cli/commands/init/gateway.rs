//! The settings of an application's gateway.

use std::net::SocketAddr;

use starling_redis::Pipelines;
use starling_transport::address::{METRICS_PORT, complete};

#[derive(Debug, clap::Args)]
#[group(requires = "app")]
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
            ("OPTIONS=", self.metrics.map(|address| format!("'--metrics={address}'"))),
        ];
        let apply = |line: &str| match given.iter().find(|(name, _)| line.starts_with(name)) {
            Some((name, Some(value))) => format!("{name}{value}\n"),
            _ => format!("{line}\n"),
        };
        environment.lines().map(apply).collect()
    }

    /// Whether any option other than the prefix was given.
    pub(super) fn changes_gateway(&self) -> bool {
        self.redis_port.is_some() || self.pipelines.is_some() || self.metrics.is_some()
    }
}
