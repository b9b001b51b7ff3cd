//! `starling gateway`.

mod certificate;
pub(super) mod startup;
mod tokens;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{block_on, or, zip};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use starling_http::Sidecar;
use starling_http::tokens::Tokens;
use starling_redis::{Access, Address, Listener, Options, Pipelines};
use starling_server::config::{LogConfig, LogFormat};
use starling_server::signals::Signals;
use starling_transport::address::{HTTP_PORT, REDIS_PORT};
use starling_transport::latch::Latch;

use self::startup::{parse_any_address, parse_socket_mode, with_socket_mode};
use crate::args::connection::ConnectionArgs;
use crate::args::redis::AllowArgs;
use crate::failure::{CommandResult, Failure};
use crate::{log, open_files, output};

/// File descriptors for everything other than clients' connections.
const OTHER_OPEN_FILES: u64 = 64;

/// go-redis resends a command after 3 s, which could apply it twice. A gateway must reply before that.
pub(super) const DEADLINE: Duration = Duration::from_millis(2_500);
const HTTP_DEADLINE: Duration = Duration::from_secs(4);

/// Serve a cluster to Redis and HTTP clients
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run a gateway next to each application. It stores nothing, finds the cluster's nodes, and retries safely \
when one fails. It prints REDIS_URL=... once it is ready, and with --http also HTTP_URL=... On SIGTERM or \
Ctrl-C, it answers the requests that it has received and exits. The token file and the certificate are \
reloaded when they change, and on SIGHUP.

--pipelines concurrent is much faster for clients that share one connection. It keeps the order of a \
connection's commands on each key, but not across keys: wait for your writes before you unlock.

Strings, hashes, lists, sets, sorted sets, expiry, transactions and Lua scripts are supported. Nothing is atomic across several keys, \
so MULTI, MSET and RENAME are limited to one key; see docs/applications/redis-reference.md. redis-py's default pipelines and \
Django's set_many need --allow-non-atomic.

Examples:
  starling gateway --lab ./lab --pipelines concurrent
  starling gateway --lab ./lab --pipelines concurrent --http 127.0.0.1:7480
  starling gateway --connect db1:7400,db2:7400 --prefix shop/ --wait \\
      --pipelines concurrent --redis /run/shop/redis.sock \\
      --ca ca.pem --cert shop.pem --key shop.key")]
#[command(mut_arg("deadline", |deadline| {
    deadline.help("Timeout for each request; keep it below the clients' timeout [default: 2500ms for Redis, 4s for HTTP]")
}))]
pub(crate) struct GatewayArgs {
    /// Where to serve Redis: a loopback HOST:PORT (port 0 picks a free one), or the path of a Unix socket
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6379", value_parser = |text: &str| Address::parse(text, REDIS_PORT))]
    redis: Address,
    /// Whether a Redis connection's commands on different keys may overlap: ordered or concurrent
    #[arg(long, value_name = "MODE", default_value_t)]
    pipelines: Pipelines,
    #[command(flatten)]
    allow: AllowArgs,
    /// Also serve the HTTP API, on a loopback HOST:PORT or a Unix socket
    #[arg(long, value_name = "ADDR", value_parser = |text: &str| Address::parse(text, HTTP_PORT))]
    http: Option<Address>,
    /// Also serve /metrics, /health and /ready, and no keys, on any HOST:PORT
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_any_address)]
    metrics: Option<Address>,
    /// Permissions of the Unix sockets in octal, such as 660 to share them with your group [default: from the
    /// umask]
    #[arg(long, value_name = "MODE", value_parser = parse_socket_mode)]
    socket_mode: Option<u32>,
    /// Wait for the cluster at startup instead of failing, for up to TIME if it is given
    #[arg(long, value_name = "TIME", num_args = 0..=1, value_parser = starling_text::parse_duration)]
    wait: Option<Option<Duration>>,
    /// Store every key under this prefix, and hide all other keys [default: none]
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Require a token from this file, written by `starling token`, as the password or bearer token
    /// [default: none]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Maximum number of client connections, per protocol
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

/// The permissions of a Redis client's token, or `None` if the token is invalid.
pub(super) fn access_of(tokens: &Tokens, token: &str) -> Option<Access> {
    tokens.holder_of(token).ok().map(|(name, grant)| Access {
        name: name.clone(),
        role: grant.role,
        scope: grant.scope.clone(),
    })
}

impl GatewayArgs {
    pub(crate) fn run(self) -> CommandResult {
        let is_unix = |address: &Address| matches!(address, Address::Unix(_));
        if self.socket_mode.is_some() && !self.http.iter().chain([&self.redis]).any(is_unix) {
            return Err(Failure::Usage(
                "--socket-mode needs a Unix socket, such as --redis ./redis.sock".to_owned(),
            ));
        }
        // Transparent huge pages would multiply the memory of a small process. Failing to disable them is
        // harmless.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_thp_disable(true);
        let sockets = (self.max_connections as u64).saturating_mul(if self.http.is_some() { 2 } else { 1 });
        open_files::raise_limit(OTHER_OPEN_FILES.saturating_add(sockets));
        let _log = log::start_log(&LogConfig { format: self.log_format, level: self.log_level })?;
        let on_sighup = |flag| signal_hook::flag::register(SIGHUP, flag).map_err(Failure::failed);
        // SIGHUP must not terminate the process, even if there is nothing to reload.
        on_sighup(Arc::default())?;
        let mut signals = Signals::listen(&[SIGTERM, SIGINT]).map_err(Failure::failed)?;
        // A port that is taken must not go unnoticed while the gateway waits for the cluster.
        for (address, flag) in
            [(Some(&self.redis), "redis"), (self.http.as_ref(), "http"), (self.metrics.as_ref(), "metrics")]
        {
            address
                .filter(|address| self.wait.is_some() && !is_unix(address))
                .map(|address| listen(address, flag))
                .transpose()?;
        }
        let connection = self.connection.or_defaults()?;
        let deadline = connection.deadline.unwrap_or(HTTP_DEADLINE);
        // Each protocol has its own client, because their deadlines differ.
        let mut sessions = Vec::new();
        for default in [DEADLINE].into_iter().chain(self.http.as_ref().map(|_| HTTP_DEADLINE)) {
            let connection =
                ConnectionArgs { deadline: connection.deadline.or(Some(default)), ..connection.clone() };
            let Some(session) = startup::connect(&connection, self.wait, &mut signals)? else {
                return Ok(());
            };
            session.connector().reload_request().map(on_sighup).transpose()?;
            sessions.push(session);
        }
        let (client, http_client) = (sessions[0].client(), sessions[sessions.len() - 1].client());
        let bind = |address: &Address, scheme| with_socket_mode(self.socket_mode, || listen(address, scheme));
        let redis = bind(&self.redis, "redis")?;
        let http = self.http.map(|address| bind(&address, "http")).transpose()?;
        let metrics = self.metrics.map(|address| listen(&address, "metrics")).transpose()?;
        let metrics_url = metrics.map(|listener| {
            let url = format!("{}/metrics", listener.address().url("http"));
            Sidecar::start_monitoring(listener, client.clone());
            url
        });

        let (prefix, connections_max) = (Bytes::from(self.prefix.unwrap_or_default()), self.max_connections);
        let tokens = self.tokens.as_deref().map(Tokens::load).transpose().map_err(Failure::Failed)?;
        let tokens = self.tokens.zip(tokens);
        let sidecar = Sidecar { prefix: prefix.clone(), tokens: tokens.clone(), connections_max, deadline };
        let http = http.map(|listener| sidecar.start(listener, http_client.clone()));
        let (authenticator, watch) =
            tokens.map(|(file, initial)| tokens::follow(file, initial, http.clone())).unzip();
        watch.as_ref().map(|watch| on_sighup(Arc::clone(&watch.request))).transpose()?;
        let options = Options {
            prefix,
            authenticator,
            connections_max,
            pipelines: self.pipelines,
            allowed: self.allow.allowed(),
        };

        output::line(&format!("REDIS_URL={}", shell_words::quote(&redis.address().url("redis"))));
        for url in http.iter().flat_map(|http| &http.urls) {
            output::line(&format!("HTTP_URL={}", shell_words::quote(url)));
        }
        if let Some(url) = metrics_url {
            output::line(&format!("METRICS_URL={}", shell_words::quote(&url)));
        }
        let stopping = Latch::default();
        let stop_on_signal = async {
            or(signals.next(), certificate::monitor(&sessions)).await;
            stopping.set();
            if let Some(http) = http {
                http.drain().await;
            }
        };
        block_on(async {
            zip(starling_redis::serve(redis, client.clone(), options, stopping.wait()), stop_on_signal).await;
            for session in &sessions {
                session.client().close().await;
            }
        });
        Ok(())
    }
}

/// Binds the address that a flag has set.
pub(super) fn listen(address: &Address, flag: &str) -> Result<Listener, Failure> {
    Listener::bind(address).map_err(|error| {
        let url = address.url(if flag == "metrics" { "http" } else { flag });
        Failure::Failed(format!("cannot listen on {url}: {error}; choose another address with --{flag}"))
    })
}
