//! `starling invite`: lets one peer into a cluster.

mod cluster;

use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use futures_lite::future::block_on;
use starling_client::Name;
use starling_server::machine;
use starling_text::parse_wait;
use starling_transport::BindError;
use starling_transport::invitation::{Inviter, PORT_DEFAULT};

use self::cluster::Cluster;
use crate::args::connection::{ConnectionArgs, parse_name};
use crate::cluster::admission::check_settled;
use crate::cluster::wait::wait_for;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, duration_text, escape};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to watch the new peer copy its share of the data. It carries on without this command.
const ADMISSION_WAIT: Duration = Duration::from_secs(30);

const RUN_THIS: &str = "Run this on the new peer. Send it privately: it lets anyone join, once.\n";

/// Invite one peer into the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints a command to run on the new peer, and waits until it has joined. Run it on the machine that has the \
key of the cluster's CA, usually that of the first peer. The invitation works for one peer, and expires when \
this command exits.

Every peer is an admin of each cluster with this name and CA. Shutting one out needs a new CA and a new \
cluster secret. Only the CA's key can invite peers or renew their certificates, so back it up.

Examples:
  starling invite

  # Renew a member's certificate, or let it rebuild a lost disk
  starling invite --name laptop-k3f9a

  # For a cluster from `starling init`
  STARLING_CONFIG_DIR=prod/admin starling invite --authority prod/authority")]
pub(crate) struct InviteArgs {
    /// The peer's name. If a member has it, this consents to renewing its certificate or rebuilding its disk
    /// [default: the peer's host name with a random suffix]
    #[arg(long, value_parser = parse_name)]
    name: Option<Name>,
    /// UDP port on which to wait for the peer; 0 picks a free one
    #[arg(long, default_value_t = PORT_DEFAULT)]
    port: u16,
    /// Where the peer can reach this machine [default: this machine's addresses]
    #[arg(long, value_name = "HOST,..", value_delimiter = ',', value_parser = parse_host)]
    advertise: Vec<IpAddr>,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = parse_wait)]
    ttl: Duration,
    /// The CA's directory [default: this user's development CA]
    #[arg(long, value_name = "DIR")]
    authority: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_host(text: &str) -> Result<IpAddr, String> {
    let found = (text.trim().trim_matches(['[', ']']), 0).to_socket_addrs().ok().and_then(Iterator::min);
    let usable = found.map(|address| address.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
    usable.ok_or_else(|| "expected the address or host name of this machine; --port sets the port".to_owned())
}

impl InviteArgs {
    pub(crate) fn run(self) -> CommandResult {
        let cluster = Cluster::connect(self.authority.clone(), self.connection.clone())?;
        let inviter = Inviter::bind(self.hosts(&cluster)?, self.port).map_err(|error| match error {
            BindError::InUse { .. } => Failure::Failed(format!(
                "UDP port {} is in use, perhaps by another `starling invite`: choose another with --port",
                self.port
            )),
            error => Failure::failed(error),
        })?;
        self.print(&inviter, &cluster);
        let name = self.serve(inviter, &cluster)?;
        output::line(&format!("{name} has joined"));

        let spinner = output::spinner("");
        let report = |why: &str| {
            spinner.set_message(escape::controls(why).into_owned());
            true
        };
        let mut tolerance = String::new();
        let admitted = wait_for(&cluster.connector, ADMISSION_WAIT, Duration::ZERO, report, |client| {
            let (Ok(text) | Err(text)) = check_settled(client)?.tolerance();
            tolerance = text;
            Ok(())
        });
        spinner.finish_and_clear();
        let unfinished = "it does not store its share of the data yet, so the cluster survives no more than before; \
                          `starling status --wait` waits for that";
        output::line(if admitted.is_ok() { &tolerance } else { unfinished });
        Ok(())
    }

    /// The hosts to put into the invitation.
    fn hosts(&self, cluster: &Cluster) -> Result<Vec<IpAddr>, Failure> {
        let members = cluster.client.members();
        let used = Vec::from_iter(
            members.iter().flat_map(|member| &member.entry.addresses).map(|address| address.ip()),
        );
        if !self.advertise.is_empty() {
            return Ok(self.advertise.clone());
        }
        if let Some(local) = used.first().filter(|_| used.iter().all(IpAddr::is_loopback)) {
            eprintln!(
                "warning: the cluster listens only on loopback, so the peer must run on this machine, with a --listen \
                 of its own. For other machines, restart the nodes with --listen 0.0.0.0\n"
            );
            return Ok(vec![*local]);
        }
        let hosts =
            Some(machine::addresses(used.iter().any(IpAddr::is_ipv6))).filter(|hosts| !hosts.is_empty());
        hosts.ok_or_else(|| {
            Failure::failed("this machine has no network address: connect it, or use --advertise")
        })
    }

    /// Only the command goes to stdout, so that a script can read it.
    fn print(&self, inviter: &Inviter, cluster: &Cluster) {
        let invitation = inviter.invitation();
        match &self.name {
            Some(name) if cluster.has_member(name) => {
                eprintln!(
                    "Stop {name} if it is running, and start it with its own --data and this invitation:\n"
                )
            }
            Some(name) => eprintln!("No member is named {name} yet. {RUN_THIS}"),
            None => eprintln!("{RUN_THIS}"),
        }
        output::line(&format!("starling node --data cluster --invite {}", invitation.text()));
        eprintln!(
            "\nEvery peer is an admin of each cluster named {} under this CA. Shutting one out\n\
             needs a new CA and cluster secret. Only the CA's key can invite or renew, so back up\n{}\n\n\
             Waiting for up to {} at {} (UDP). Ctrl-C cancels the invitation.",
            cluster.name,
            cluster.authority_directory.display(),
            duration_text(self.ttl.as_millis() as u64),
            Vec::from_iter(invitation.addresses().map(|address| address.to_string())).join(", ")
        );
    }

    /// Serves the invitation until its peer is running in the cluster, because until then the peer may crash and ask
    /// again. Returns the peer's name.
    fn serve(&self, mut inviter: Inviter, cluster: &Cluster) -> Result<String, Failure> {
        let (began, mut granted, mut earlier_runs) = (Instant::now(), None, Vec::new());
        while began.elapsed() < self.ttl {
            if let Ok(applicant) = block_on(timeout(POLL_INTERVAL, inviter.next())) {
                let decide = || cluster.decide(&applicant, self.name.as_ref(), &mut earlier_runs);
                match inviter.answer(&applicant, decide) {
                    Ok(name) => {
                        eprintln!("sent a certificate for {} to {}", granted.insert(name), applicant.host)
                    }
                    Err(reason) => eprintln!("refused {}: {reason}", applicant.host),
                }
            }
            if let Some(name) = granted.take_if(|name| cluster.has_new_run(name, &earlier_runs)) {
                return Ok(name);
            }
        }
        Err(Failure::Failed(match granted {
            None => "the invitation has expired unused; run `starling invite` for another one".to_owned(),
            Some(name) => format!(
                "{name} has its certificate, but has not connected to the cluster. Its log says why, and it needs \
                 no other invitation"
            ),
        }))
    }
}
