//! `starling node`: runs one node in the foreground.

mod directory;
pub(super) mod invitation;
mod lab;
mod loading;
mod redis;
mod reload;

use std::path::PathBuf;
use std::sync::Arc;

use async_std::channel::{Sender, bounded};
use futures_lite::future::{block_on, zip};
use signal_hook::consts::{SIGINT, SIGTERM};
use starling_http::Gateway;
use starling_http::tokens::Tokens;
use starling_node::peer::{PeerStart, is_invited};
use starling_node::startup::{Origin, Startup};
use starling_server::config::{
    HttpSettings, JoinMode, LogFormat, LogSettings, RedisSettings, ServerConfig, Settings,
};
use starling_server::signals::Signals;
use starling_server::{LabTap, NodeHandle, Observer, ServerOptions};

use self::invitation::InvitationArgs;
use self::loading::{Loaded, Sources};
use self::redis::RedisService;
use self::reload::Reloader;
use crate::args::local_path::local_path;
use crate::args::redis::AllowArgs;
use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::{log, open_files, private};

/// Names the file of settings that all nodes share. The systemd unit sets it.
pub(super) const SHARED_SETTINGS_VARIABLE: &str = "STARLING_SHARED_SETTINGS";

/// Run a node
#[derive(Debug, clap::Args)]
#[command(after_help = "\
With --new or an invitation, the node is a peer: it follows its machine's addresses, keeps its own certificate, and \
remembers its flags in DIR/peer.toml. Later starts need no flags. A new node on a wildcard address without \
other cluster flags is a first peer too.

Otherwise, without --seed and --found, the node bootstraps a single-node cluster. To bootstrap a larger cluster, \
start all of its initial members with the same --found and with each other as seeds. A node with --seed \
but without --found joins the cluster of its seeds and takes over its share of the data. An address may be a \
host without a port, or a port alone, which means loopback.

Settings can also be given in a file (--config), mostly under the same names; see \
deploy/node.example.toml. Flags override the file, which overrides the one that STARLING_SHARED_SETTINGS \
names. A running node reloads both files, its certificates \
and its tokens when they change. SIGHUP reloads them immediately, unless stderr is a terminal, in \
which case it stops the node.

Examples:
  # A single-node cluster
  starling node --data ./n1 --found 1

  # The first peer, a peer that `starling invite` invited, and a later start
  starling node --new
  STARLING_INVITE=TEXT starling node
  starling node

  # One of three initial members
  starling node --data ./n1 --name n1 --listen 10.0.0.1:7400 \\
      --found 3 --seed 10.0.0.2:7400 --seed 10.0.0.3:7400 \\
      --cluster prod --ca ca.pem --cert n1.pem --key n1.key

  # Also serve HTTP/1.1
  starling node --data ./n1 --http 127.0.0.1:7480 --tokens ./tokens

  # Read the settings from a file
  starling node --config /etc/starling/node.toml")]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory; only one process can use it at a time [default: that of the default cluster's peer, or
    /// of this machine's only peer, or ~/.local/share/starling/peer]
    #[arg(long, value_name = "DIR", value_parser = local_path())]
    data: Option<PathBuf>,
    /// Address to listen on; port 0 picks a free port [default: 127.0.0.1:7400; for a peer, port 7400 on all
    /// addresses]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Addresses to advertise to other nodes and clients, in order of preference [default: the listen
    /// address, or for a wildcard this machine's addresses]
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',')]
    advertise: Vec<String>,
    /// Start a new cluster as its first peer, which listens on all addresses. Ignored once the node has a cluster
    #[arg(long, conflicts_with_all = ["invite", "invite_file"])]
    new: bool,
    #[command(flatten)]
    invitation: InvitationArgs,
    /// Address of another node to contact; may be repeated
    #[arg(long = "seed", value_name = "HOST:PORT", value_delimiter = ',')]
    seeds: Vec<String>,
    /// Bootstrap a new cluster with this many initial members, unless the cluster already exists
    #[arg(long, visible_alias = "bootstrap", value_name = "SIZE")]
    found: Option<u16>,
    /// How a new node joins: with auto, it takes over its share of the data; with manual, it owns no data
    /// until `starling members add` or `replace` admits it [default: auto]
    #[arg(long, value_name = "MODE", value_parser = parse_join_mode)]
    join: Option<JoinMode>,
    /// Node name, unique in the cluster [default: the name in its certificate or data; for a new node, its
    /// address, or the host name with a random suffix if the address is a wildcard]
    #[arg(long)]
    name: Option<String>,
    /// Failure domain, such as a rack or a room. Applies only when the node first joins; change it later with
    /// `starling members set` [default: default]
    #[arg(long)]
    zone: Option<String>,
    /// Share of the data, relative to other nodes. Applies only when the node first joins; change it later
    /// with `starling members set` [default: 1]
    #[arg(long)]
    weight: Option<u16>,
    /// Replicas per key in a new cluster; `members set --replicas` changes it later [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u8>,
    /// Cluster name, which must match the node certificates [default: starling; for a first peer, with a
    /// random suffix]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// CA certificate that all nodes and clients trust (PEM) [default: this user's development CA]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Node certificate (PEM)
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Node private key (PEM)
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Serve HTTP/1.1 without TLS on this TCP address; HTTP/3 is served on the --listen port [file:
    /// http.listen]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Serve HTTP/1.1 with TLS on this TCP address [default: for a peer, the --listen address] [file: http.listen_tls]
    #[arg(long, value_name = "HOST:PORT")]
    https: Option<String>,
    /// Serve /metrics, /health and /ready without credentials, and no keys, on this TCP address [file:
    /// http.listen_metrics]
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
    /// Serve Redis clients without TLS on this TCP address; they need a token [file: redis.listen]
    #[arg(long, value_name = "HOST:PORT")]
    redis: Option<String>,
    /// Serve Redis clients with TLS on this TCP address; they need a token [file: redis.listen_tls]
    #[arg(long, value_name = "HOST:PORT")]
    rediss: Option<String>,
    /// Whether a Redis connection's commands on different keys may overlap: ordered or concurrent [default:
    /// ordered] [file: redis.pipelines]
    #[arg(long, value_name = "MODE")]
    pipelines: Option<starling_redis::Pipelines>,
    #[command(flatten)]
    allow: AllowArgs,
    /// File of tokens for HTTP and Redis clients, written by `starling token add` [file: http.tokens]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Allow administrators to inject network faults; never use this in production
    #[arg(long)]
    faults: bool,
    /// If the data is lost or cannot be trusted, rejoin as the same node and rebuild from the other replicas.
    /// Any old data is moved aside, not deleted. Has no effect on intact data. A cluster's only peer also gets a new access
    /// list if it has lost its own
    #[arg(long)]
    recover: bool,
    /// If a slot has lost data and has no other replica to rebuild from, serve its remaining records
    #[arg(long)]
    accept_loss: bool,
    /// Format of the log, which goes to stderr: text or json
    #[arg(long, value_name = "FORM", value_parser = log::parse_log_format)]
    log_format: Option<LogFormat>,
    /// Log level, or filter directives such as info,starling_server=debug [default: info]
    #[arg(long = "log", value_name = "LEVEL")]
    log_level: Option<String>,
    /// Exit when stdin is closed; the lab uses this so that no node outlives it
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

fn parse_join_mode(text: &str) -> Result<JoinMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "auto" => Ok(JoinMode::Auto),
        "manual" => Ok(JoinMode::Manual),
        _ => Err("expected auto or manual; to join the cluster of another node, use --seed HOST or --invite"
            .to_owned()),
    }
}

/// The limit on open files that the default connection limits assume. Linux starts programs with it, but
/// macOS starts them with 256.
const OPEN_FILES_MIN: u64 = 1_024;

impl NodeArgs {
    /// Runs the node until it is told to stop.
    pub(crate) fn run(self) -> CommandResult {
        // Transparent huge pages cost a node 50 to 70 MiB and make it no faster. Failing to disable them is
        // harmless.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_thp_disable(true);
        open_files::raise_limit(OPEN_FILES_MIN);
        private::set_umask();
        let exit_with_stdin = self.exit_with_stdin;
        // The nodes of a lab inherit the environment, but an invitation there is not meant for them.
        let invitation = if exit_with_stdin || self.new { Ok(None) } else { self.invitation.read() };
        let uninvited = if self.new { Origin::New } else { Origin::Unstated };
        let removed_file = self.invitation.removed_file().map(PathBuf::from);
        let mut sources = self.sources();
        let files = sources.read_files().map_err(Failure::Failed)?;
        let has_joined = || {
            directory::choose(sources.merge(files.clone()), &uninvited).is_ok_and(|data| is_invited(&data))
        };
        let invitation = if removed_file.is_some() && has_joined() { None } else { invitation? };
        let origin = invitation.map_or(uninvited, Origin::Invitation);
        let chosen = directory::choose(sources.merge(files.clone()), &origin)?;
        sources.flags.data = (sources.flags.data.is_some() || files.data.is_none()).then_some(chosen);
        let (_log, log_filter) = log::start_log(&sources.merge(files.clone()).log.resolve())?;
        if let Some(file) = removed_file {
            tracing::info!("{} has no invitation; starting with the key that this peer has", file.display());
        }
        let startup =
            Startup::prepare(&sources.flags, files.clone(), &origin, None).map_err(Failure::failed)?;
        let options = startup.server_options();
        let Startup { defaults, config, credentials, mut peer } = startup;
        sources.defaults = defaults;
        let mut loaded = Loaded {
            settings: sources.merge(files),
            config: config.clone(),
            credentials,
            tokens: Tokens::default(),
        };
        if let Some(peer) = &mut peer {
            peer.set_last_start(sources.last_start(&loaded.settings));
        }
        loaded.read_tokens().map_err(Failure::Failed)?;
        let gateway =
            Gateway::start(config.node.name.clone(), loaded.for_gateway(None)).map_err(Failure::Failed)?;
        let redis = RedisService::start(&loaded)?;
        let reloader = Reloader::start(sources, loaded, log_filter, Arc::clone(&gateway), redis.clone())
            .map_err(Failure::failed)?;
        let (stop, stop_requests) = bounded(2);
        let tap = exit_with_stdin.then(|| lab::watch_stdin(stop.clone())).flatten();
        stop_on_signals(stop)?;
        let chosen_id = exit_with_stdin.then(lab::chosen_id).flatten();
        let options = ServerOptions { http3: gateway.http3.clone(), chosen_id, ..options };
        let services = Services { config, peer, reloader, gateway, redis, tap };
        block_on(starling_node::recovery::run(options, services, &stop_requests)).map_err(|error| {
            if error.is_superseded() {
                Failure::Superseded(error.to_string())
            } else {
                Failure::failed(error)
            }
        })
    }

    fn sources(self) -> Sources {
        let some = |list: Vec<String>| if list.is_empty() { None } else { Some(list) };
        let flags = Settings {
            data: self.data,
            listen: self.listen,
            advertise: some(self.advertise),
            seeds: some(self.seeds),
            found: self.found,
            join: self.join,
            name: self.name,
            zone: self.zone,
            weight: self.weight,
            cluster: self.cluster,
            replicas: self.replicas,
            faults: self.faults.then_some(true),
            recover: self.recover.then_some(true),
            accept_loss: self.accept_loss.then_some(true),
            ca: self.ca,
            cert: self.cert,
            key: self.key,
            log: LogSettings { format: self.log_format, level: self.log_level },
            http: HttpSettings {
                listen: self.http,
                listen_tls: self.https,
                listen_metrics: self.metrics,
                tokens: self.tokens,
                ..HttpSettings::default()
            },
            redis: RedisSettings {
                listen: self.redis,
                listen_tls: self.rediss,
                pipelines: self.pipelines.map(|mode| mode.to_string()),
                allow_non_atomic: self.allow.allow_non_atomic.then_some(true),
                allow_full_flush: self.allow.allow_full_flush.then_some(true),
                ..RedisSettings::default()
            },
            ..Settings::default()
        };
        Sources {
            flags,
            file: self.config,
            shared_file: std::env::var_os(SHARED_SETTINGS_VARIABLE).map(PathBuf::from),
            defaults: Settings::default(),
        }
    }
}

fn stop_on_signals(stop: Sender<()>) -> CommandResult {
    let mut signals = Signals::listen(&[SIGTERM, SIGINT])
        .map_err(|error| Failure::Failed(format!("cannot install signal handlers: {error}")))?;
    async_std::task::spawn(async move {
        loop {
            signals.next().await;
            let _ = stop.try_send(());
        }
    });
    Ok(())
}

/// The services that start and stop with the node.
#[derive(Clone)]
struct Services {
    config: ServerConfig,
    peer: Option<PeerStart>,
    reloader: Reloader,
    gateway: Arc<Gateway>,
    redis: Option<Arc<RedisService>>,
    tap: Option<LabTap>,
}

impl Observer for Services {
    fn listening(&mut self, node: NodeHandle) {
        if let Some(peer) = &self.peer {
            peer.follow(&node);
            if peer.is_peer {
                self.gateway.serve_node_port(node.address());
                saved_clusters::on_peer_started(&self.config.data, node.local_address(), peer);
            }
        }
        if let Some(tap) = &self.tap {
            node.set_tap(tap.clone());
        }
        self.reloader.listening(node);
    }

    async fn drain(&mut self) {
        let redis = async {
            if let Some(redis) = &self.redis {
                redis.drain().await;
            }
        };
        zip(self.gateway.drain(), redis).await;
    }
}
