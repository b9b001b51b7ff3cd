//! The settings of an application's gateway.

use std::net::SocketAddr;

use starling_redis::Pipelines;
use starling_transport::address::{METRICS_PORT, complete};

#[derive(Debug, Default, PartialEq, clap::Args)]
#[group(requires = "app")]
pub(super) struct GatewayOptions {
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
    /// The contents of `gateway.env`.
    pub(super) fn environment(&self, prefix: &str) -> String {
        let (port, pipelines) = (self.redis_port.unwrap_or(6_379), self.pipelines.unwrap_or_default());
        let options = self.metrics.map(|address| format!("--metrics={address}")).unwrap_or_default();
        format!(
            "# See `starling gateway --help`. Changes need a restart.\n\
             PREFIX='{prefix}'\nREDIS=127.0.0.1:{port}\nPIPELINES={pipelines}\nOPTIONS='{options}'\n"
        )
    }
}
