//! `starling gateway`.

mod certificate;
mod password;
pub(super) mod startup;
mod tokens;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{block_on, or, zip};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use starling_core::access::Snapshot;
use starling_http::Sidecar;
use starling_http::tokens::Tokens;
use starling_redis::{Access, Address, Listener, Options, Pipelines};
use starling_server::config::{LogConfig, LogFormat};
use starling_server::signals::Signals;
use starling_transport::address::{HTTP_PORT, REDIS_PORT};
use starling_transport::latch::Latch;

use self::password::Password;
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
when one fails. It prints REDIS_URL=... or HTTP_URL=... once it is ready. On SIGTERM or \
Ctrl-C, it answers the requests that it has received and exits. The token file and the certificate are \
reloaded when they change, and on SIGHUP.

Every user of the machine can reach a TCP port, so without --tokens the gateway generates a password, and keeps it for \
later starts. REDIS_URL contains it. HTTP clients send it as their bearer token, and find it in PASSWORD_FILE. A Unix socket \
has no generated password, because its permissions protect it.

Strings, hashes, lists, sets, sorted sets, expiry, transactions and Lua scripts are supported, and are atomic across keys; see \
docs/applications/redis-reference.md. A connection's commands take effect in order. --pipelines concurrent keeps their order only \
on each key: then wait for your writes before you unlock.

Examples:
  starling gateway --lab ./lab
  starling gateway --lab ./lab --http 127.0.0.1:7480
  starling gateway --lab ./lab --http 127.0.0.1:7480 --redis 127.0.0.1:6379
  starling gateway --connect db1:7400,db2:7400 --prefix shop/ --wait \\
      --redis /run/shop/redis.sock \\
      --ca ca.pem --cert shop.pem --key shop.key")]
#[command(mut_arg("deadline", |deadline| {
    deadline.help("Timeout for each request; keep it below the clients' timeout [default: 2500ms for Redis, 4s for HTTP]")
}))]
pub(crate) struct GatewayArgs {
    /// Where to serve Redis: a loopback HOST:PORT (port 0 picks a free one), or the path of a Unix socket [default:
    /// 127.0.0.1:6379, but nowhere with --http]
    #[arg(long, value_name = "ADDR", value_parser = |text: &str| Address::parse(text, REDIS_PORT))]
    redis: Option<Address>,
    /// Whether a Redis connection's commands on different keys may overlap: ordered or concurrent
    #[arg(long, value_name = "MODE", default_value_t)]
    pipelines: Pipelines,
    #[command(flatten)]
    allow: AllowArgs,
    /// Where to serve the HTTP API: a loopback HOST:PORT or a Unix socket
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
    /// [default: a generated password on TCP]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Require no password, so that every user of this machine can read and write. Use it where the application has a
    /// network of its own, as in a pod
    #[arg(long, conflicts_with = "tokens")]
    no_auth: bool,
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
pub(super) fn access_of(tokens: &Tokens, list: Option<&Snapshot>, token: &str) -> Option<Access> {
    tokens.holder_of(token, list).ok().map(|(name, grant)| Access {
        name,
        role: grant.role,
        scope: grant.scope,
    })
}

fn is_unix(address: &Address) -> bool {
    matches!(address, Address::Unix(_))
}

impl GatewayArgs {
    pub(crate) fn run(mut self) -> CommandResult {
        if self.http.is_none() {
            self.redis.get_or_insert(Address::Tcp((Ipv4Addr::LOCALHOST, REDIS_PORT).into()));
        }
        if self.redis.is_none() && (self.pipelines != Pipelines::default() || !self.allow.flags().is_empty())
        {
            let message =
                "with --http, options for Redis clients also need an address, such as --redis 127.0.0.1:6379";
            return Err(Failure::Usage(message.to_owned()));
        }
        let addresses = Vec::from_iter(self.redis.iter().chain(&self.http));
        if self.socket_mode.is_some() && !addresses.iter().copied().any(is_unix) {
            return Err(Failure::Usage(
                "--socket-mode needs a Unix socket, such as --redis ./redis.sock".to_owned(),
            ));
        }
        // Transparent huge pages would multiply the memory of a small process. Failing to disable them is
        // harmless.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_thp_disable(true);
        let sockets = (self.max_connections as u64).saturating_mul(addresses.len() as u64);
        open_files::raise_limit(OTHER_OPEN_FILES.saturating_add(sockets));
        let _log = log::start_log(&LogConfig { format: self.log_format, level: self.log_level })?;
        let on_sighup = |flag| signal_hook::flag::register(SIGHUP, flag).map_err(Failure::failed);
        // SIGHUP must not terminate the process, even if there is nothing to reload.
        on_sighup(Arc::default())?;
        let mut signals = Signals::listen(&[SIGTERM, SIGINT]).map_err(Failure::failed)?;
        // A port that is taken must not go unnoticed while the gateway waits for the cluster.
        for (address, flag) in
            [(self.redis.as_ref(), "redis"), (self.http.as_ref(), "http"), (self.metrics.as_ref(), "metrics")]
        {
            address
                .filter(|address| self.wait.is_some() && !is_unix(address))
                .map(|address| listen(address, flag))
                .transpose()?;
        }
        let first_port = addresses.iter().find_map(|address| match address {
            Address::Tcp(address) if self.tokens.is_none() && !self.no_auth => Some(*address),
            _ => None,
        });
        let password = first_port.map(Password::load_or_create).transpose()?;
        let connection = self.connection.or_defaults()?;
        let deadline = connection.deadline.unwrap_or(HTTP_DEADLINE);
        // Each protocol has its own client, because their deadlines differ.
        let mut sessions = Vec::new();
        for default in self.redis.iter().map(|_| DEADLINE).chain(self.http.iter().map(|_| HTTP_DEADLINE)) {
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
        let redis = self.redis.map(|address| bind(&address, "redis")).transpose()?;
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
        let password_of = |listener: &Listener| password.as_ref().filter(|_| !is_unix(listener.address()));
        let http = http.map(|listener| {
            let generated = password_of(&listener).map(|password| (password.file.clone(), password.tokens()));
            let sidecar = Sidecar {
                prefix: prefix.clone(),
                tokens: tokens.clone().or(generated),
                connections_max,
                deadline,
            };
            sidecar.start(listener, http_client.clone())
        });
        let (mut authenticator, watch) =
            tokens.map(|(file, initial)| tokens::follow(file, initial, http.clone())).unzip();
        watch.as_ref().map(|watch| on_sighup(Arc::clone(&watch.request))).transpose()?;
        let mut redis_url = redis.as_ref().map(|listener| listener.address().url("redis"));
        if let Some(password) = redis.as_ref().and_then(password_of) {
            let tokens = password.tokens();
            authenticator = Some(Box::new(move |token| access_of(&tokens, None, token)));
            redis_url = redis_url.map(|url| url.replace("://", &format!("://default:{}@", password.text)));
        }
        let options = Options {
            prefix,
            authenticator,
            connections_max,
            pipelines: self.pipelines,
            allowed: self.allow.allowed(),
        };

        let variables = [
            ("REDIS_URL", redis_url),
            ("HTTP_URL", http.as_ref().map(|http| http.urls().concat())),
            ("METRICS_URL", metrics_url),
            ("PASSWORD_FILE", password.map(|password| password.file.display().to_string())),
        ];
        let lines = variables
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", shell_words::quote(&value?))));
        // One write, so that a script that has seen one line can read them all.
        output::line(&Vec::from_iter(lines).join("\n"));
        let stopping = Latch::default();
        let stop_on_signal = async {
            or(signals.next(), certificate::monitor(&sessions)).await;
            stopping.set();
            if let Some(http) = http {
                http.drain().await;
            }
        };
        block_on(async {
            match redis {
                Some(redis) => {
                    zip(
                        starling_redis::serve(redis, client.clone(), options, stopping.wait()),
                        stop_on_signal,
                    )
                    .await;
                }
                None => stop_on_signal.await,
            }
            for session in &sessions {
                session.client().settled().await;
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
