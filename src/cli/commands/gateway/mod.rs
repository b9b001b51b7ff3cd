//! `starling gateway`.

mod reload;

use std::path::PathBuf;

use futures_lite::future::block_on;
use signal_hook::consts::{SIGINT, SIGTERM};
use starling_gateway::tokens::Tokens;
use starling_redis::{Access, Address, Listener, Options};
use starling_server::config::{LogConfig, LogFormat};
use starling_server::signals::Signals;

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::requests::session::Session;
use crate::{log, open_files, output};

/// File descriptors for everything other than clients' connections.
const OTHER_OPEN_FILES: u64 = 64;

/// Serve a cluster to Redis clients
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run a gateway next to each application. It stores nothing, finds the cluster's nodes, and retries safely \
when one fails. It prints REDIS_URL=... once it is ready. On SIGTERM or Ctrl-C, it answers the commands that \
it has received and exits. The token file and the certificate are reloaded when they change.

Strings, hashes, expiry, transactions and Lua scripts are supported. Nothing is atomic across several keys; \
see docs/redis.md. Without --prefix, FLUSHDB also deletes the keys of the cluster's other clients.

Examples:
  starling gateway --lab ./lab
  starling gateway --connect db1:7400,db2:7400 --prefix shop/ \\
      --redis /run/shop/redis.sock --ca ca.pem --cert shop.pem --key shop.key")]
// redis-py resends a command after 5 s, which could apply it twice. The gateway must reply before that.
#[command(mut_arg("deadline", |deadline| {
    deadline.default_value("4s").help("Timeout for each request; keep it below the clients' timeout")
}))]
pub(crate) struct GatewayArgs {
    /// Where to listen: a loopback HOST:PORT (port 0 picks a free one), or the path of a Unix socket
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6379")]
    redis: Address,
    /// Store every key under this prefix, and hide all other keys [default: none]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Require a token from this file, written by `starling token`, as the password [default: no password]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Maximum number of client connections
    #[arg(long, value_name = "N", default_value_t = Options::default().connections_max)]
    max_connections: usize,
    /// Format of the log, which goes to stderr: text or json
    #[arg(long, value_name = "FORM", value_parser = log::parse_log_format, default_value = "text")]
    log_format: LogFormat,
    /// Log level, or filter directives such as info,starling_redis=debug
    #[arg(long = "log", value_name = "LEVEL", default_value = "info")]
    log_level: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// What a token allows a Redis client to do, if it is valid.
pub(super) fn access_of(tokens: &Tokens, token: &str) -> Option<Access> {
    tokens.grant_of(token).ok().map(|grant| Access { role: grant.role, scope: grant.scope.clone() })
}

impl GatewayArgs {
    pub(crate) fn run(self) -> CommandResult {
        // Transparent huge pages would multiply the memory of a small process. Failing to disable them is
        // harmless.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_thp_disable(true);
        open_files::raise_limit(OTHER_OPEN_FILES.saturating_add(self.max_connections as u64));
        let _log = log::start_log(&LogConfig { format: self.log_format, level: self.log_level })?;
        let options = Options {
            prefix: self.prefix.unwrap_or_default().into(),
            authenticator: self.tokens.map(reload::tokens).transpose().map_err(Failure::Failed)?,
            connections_max: self.max_connections,
        };
        let connection = self.connection.or_defaults()?;
        let client = Session::connect(&connection)?.client().clone();
        reload::credentials(connection, client.clone());
        let listener = Listener::bind(&self.redis).map_err(|error| {
            Failure::Failed(format!(
                "cannot listen on {}: {error}; choose another address with --redis",
                self.redis.url("redis")
            ))
        })?;
        let mut signals = Signals::listen(&[SIGTERM, SIGINT]).map_err(Failure::failed)?;
        output::line(&format!("REDIS_URL={}", shell_words::quote(&listener.address().url("redis"))));
        block_on(async {
            starling_redis::serve(listener, client.clone(), options, signals.next()).await;
            client.close().await;
        });
        Ok(())
    }
}
