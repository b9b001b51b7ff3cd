//! `starling node`: runs one node in the foreground.

mod expiry;
mod loading;
mod log;
mod recovery;
mod reload;

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use futures_lite::future::block_on;

use self::loading::{Loaded, Sources};
use self::reload::Reloader;
use super::failure::{CommandResult, Failure};
use crate::http::Gateway;
use crate::server::config::{HttpSettings, JoinMode, LogFormat, LogSettings, Settings};
use crate::server::{NodeHandle, Observer, Recovery, ServerOptions};

/// Run one node
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Without --seed and --found a node founds a cluster of one. To found a cluster of several, start as many nodes as it is \
to have, each with the same --found and with the others as seeds. A node with seeds and without --found joins
their cluster, and takes over its share of the data.

Every setting can stand in a file as well (--config), under the name of its flag; a flag wins over the file. The node \
follows that file, its certificate and the other files that it is given while it runs; SIGHUP makes it read them at once.

Examples:
  starling node --data ./n1
  starling node --data ./n1 --name n1 --listen 10.0.0.1:7400 --found 3 --seed 10.0.0.2:7400 --seed 10.0.0.3:7400 \\
      --cluster prod --ca ca.pem --cert n1.pem --key n1.key
  starling node --data ./n1 --http 127.0.0.1:7480 --tokens ./tokens
  starling node --config /etc/starling/node.toml")]
pub(crate) struct NodeArgs {
    /// Settings in TOML
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Where the data lives; one process at a time
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The address to listen on; port 0 lets the system choose [default: 127.0.0.1:7400]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The addresses that others are told, best first [default: the one listened on]
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',')]
    advertise: Vec<String>,
    /// Another node; repeatable
    #[arg(long = "seed", value_name = "HOST:PORT", value_delimiter = ',')]
    seeds: Vec<String>,
    /// Found a cluster of this many nodes, if there is none yet
    #[arg(long, value_name = "SIZE")]
    found: Option<u16>,
    /// Whether a node that joins takes over its share of the data: auto, or manual for a node that owns no data
    /// [default: auto]
    #[arg(long, value_name = "MODE", value_parser = parse_join_mode)]
    join: Option<JoinMode>,
    /// What people call it; unique in the cluster [default: made from the address]
    #[arg(long)]
    name: Option<String>,
    /// What fails together with it: a rack, a room; counts at founding only [default: default]
    #[arg(long)]
    zone: Option<String>,
    /// Its share of the ring, relative to the others; counts at founding only [default: 1]
    #[arg(long)]
    weight: Option<u16>,
    /// Replicas of every key; counts at founding only [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u8>,
    /// The cluster's name in the certificates of its nodes [default: starling]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// The authority that all nodes and clients trust (PEM) [default: this user's development authority]
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The node's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The node's private key (PEM)
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Serve HTTP/1.1 without TLS on this TCP address; the node's own port serves HTTP/3 [file: http.listen]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// The same with TLS [file: http.listen_tls]
    #[arg(long, value_name = "HOST:PORT")]
    https: Option<String>,
    /// The bearer tokens of HTTP clients, from `starling token` [file: http.tokens]
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// The secrets that seal contexts, from `starling cert secret` [default: the secret of the founding]
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// Allow administrators to inject network faults; never in production
    #[arg(long)]
    faults: bool,
    /// If the data is lost, or cannot be trusted, come back as the same node and get it from the others. What is there
    /// is moved aside, not deleted. With sound data this does nothing
    #[arg(long)]
    recover: bool,
    /// After a loss, serve what is left of slots that no other node has a copy of
    #[arg(long)]
    accept_loss: bool,
    /// The form of the log, on standard error: text or json
    #[arg(long, value_name = "FORM", value_parser = parse_log_format)]
    log_format: Option<LogFormat>,
    /// What to log: a level, or directives such as info,starling::server=debug [default: info]
    #[arg(long = "log", value_name = "LEVEL")]
    log_level: Option<String>,
    /// End when standard input does: how a lab makes sure that no node outlives it
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

fn parse_log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("the form is text or json".to_owned()),
    }
}

fn parse_join_mode(text: &str) -> Result<JoinMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "auto" => Ok(JoinMode::Auto),
        "manual" => Ok(JoinMode::Manual),
        _ => Err("the mode is auto or manual".to_owned()),
    }
}

impl NodeArgs {
    /// Runs it until it is told to stop.
    pub(crate) fn run(self) -> CommandResult {
        // Transparent huge pages cost a node 50 to 70 MiB, and make it no quicker. It works with them, too.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_thp_disable(true);
        let exit_with_stdin = self.exit_with_stdin;
        let sources = self.sources();
        let (settings, config) = sources.load().map_err(Failure::Failed)?;
        let (_log, log_filter) = log::start_log(&config.log)?;
        let loaded = Loaded::new(settings, config).map_err(Failure::Failed)?;
        let gateway = Gateway::start(loaded.config.node.name.clone(), loaded.for_gateway(None))
            .map_err(Failure::Failed)?;
        let launch = launch(loaded.clone(), &gateway);
        let reloader =
            Reloader::start(sources, loaded, log_filter, Arc::clone(&gateway)).map_err(Failure::failed)?;
        let until = async move {
            if exit_with_stdin {
                stdin_ended().await;
            } else {
                std::future::pending().await
            }
        };
        block_on(recovery::run(launch, Services { reloader, gateway }, until))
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
            secrets: self.secrets,
            log: LogSettings { format: self.log_format, level: self.log_level },
            http: HttpSettings {
                listen: self.http,
                listen_tls: self.https,
                tokens: self.tokens,
                ..HttpSettings::default()
            },
            ..Settings::default()
        };
        Sources { flags, file: self.config }
    }
}

/// The parts of the process that follow the node's life cycle.
#[derive(Clone)]
struct Services {
    reloader: Reloader,
    gateway: Arc<Gateway>,
}

impl Observer for Services {
    fn listening(&mut self, node: NodeHandle) {
        self.reloader.listening(node);
    }

    async fn drain(&mut self) {
        self.gateway.drain().await;
    }
}

fn launch(Loaded { config, credentials, .. }: Loaded, gateway: &Gateway) -> ServerOptions {
    ServerOptions {
        node: config.node,
        listen: config.listen,
        names: config.names,
        data: config.data,
        disk: config.disk,
        credentials,
        faults: config.faults,
        http3: gateway.http3.clone(),
        recovery: if config.recover { Recovery::Wanted } else { Recovery::Off },
    }
}

/// Completes at the end of standard input.
async fn stdin_ended() {
    let (ended, end) = async_std::channel::bounded::<()>(1);
    std::thread::spawn(move || {
        // Input is ignored. An error counts as the end.
        let mut sink = [0; 64];
        while matches!(std::io::stdin().read(&mut sink), Ok(1..)) {}
        drop(ended);
    });
    let _ = end.recv().await;
}
