//! `starling invite`: lets one peer or client into a cluster.

mod cluster;

use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant, SystemTime};

use async_std::future::timeout;
use futures_lite::future::block_on;
use starling_client::Name;
use starling_text::parse_wait;
use starling_transport::BindError;
use starling_transport::access::to_rights;
use starling_transport::invitation::{ADDRESSES_MAX, Inviter, PORT_DEFAULT};

use self::cluster::{Cluster, Invitee};
use super::node::invitation::VARIABLE;
use crate::args::access::AccessArgs;
use crate::args::connection::{ConnectionArgs, parse_name};
use crate::cluster::admission::check_settled;
use crate::cluster::links::missing_links;
use crate::cluster::wait::wait_for;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, duration_text, escape};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to watch the new peer copy its share of the data. It carries on without this command.
const ADMISSION_WAIT: Duration = Duration::from_secs(30);

const PRIVATELY: &str = "Send it privately: it lets anyone in, once.\n";

/// Invite one peer or client into the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints a command to run on the other machine, and waits until it has been used. Run this on any peer that the \
other machine can reach. The invitation works once, and expires when this command exits.

Every peer is an admin of the cluster, until `starling members remove` or `leave` shuts it out. Invite \
applications as clients instead.

Examples:
  starling invite

  # Give a member a new key: to rebuild a lost disk, or after a leak
  starling invite --name laptop-k3f9a

  # A client that may use only some keys
  starling invite --client shop --role writer --prefix shop/")]
#[command(mut_arg("role", |role| role.requires("client")), mut_arg("prefixes", |prefix| prefix.requires("client")))]
pub(crate) struct InviteArgs {
    /// The peer's name. If a member has it, this consents to replacing its key, and to rebuilding its disk
    /// [default: the peer's host name with a random suffix]
    #[arg(long, value_parser = parse_name)]
    name: Option<Name>,
    /// Invite a client with this name instead of a peer
    #[arg(long, value_name = "NAME", conflicts_with = "name", value_parser = parse_name)]
    client: Option<Name>,
    #[command(flatten)]
    access: AccessArgs,
    /// UDP port on which to wait; 0 picks a free one
    #[arg(long, default_value_t = PORT_DEFAULT)]
    port: u16,
    /// Where the other machine can reach this one. It keeps these names and addresses for later connections [default: the addresses of this machine's peer]
    #[arg(long, value_name = "HOST,..", value_delimiter = ',', value_parser = parse_host)]
    advertise: Vec<Host>,
    /// How long to wait
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = parse_wait)]
    ttl: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// A host name or address as the user gave it, and its current address.
#[derive(Clone, Debug)]
struct Host {
    text: String,
    ip: IpAddr,
}

fn parse_host(text: &str) -> Result<Host, String> {
    let text = text.trim().trim_matches(['[', ']']);
    let found = (text, 0).to_socket_addrs().ok().and_then(Iterator::min);
    let usable = found.map(|address| address.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_multicast());
    usable
        .map(|ip| Host { text: text.to_owned(), ip })
        .ok_or_else(|| "expected the address or host name of this machine; --port sets the port".to_owned())
}

impl InviteArgs {
    pub(crate) fn run(self) -> CommandResult {
        let invitee = match &self.client {
            Some(name) => {
                Invitee::Client(name.clone(), to_rights(self.access.role, &self.access.scope()?, None))
            }
            None => Invitee::Peer(self.name.clone()),
        };
        let cluster = Cluster::connect(&self.connection, invitee, &self.advertise)?;
        let inviter = Inviter::bind(self.hosts(&cluster)?, self.port).map_err(|error| match error {
            BindError::InUse { .. } => Failure::Failed(format!(
                "UDP port {} is in use, perhaps by another `starling invite`: choose another with --port",
                self.port
            )),
            error => Failure::failed(error),
        })?;
        self.print(&inviter, &cluster);
        let name = self.serve(inviter, &cluster)?;
        if self.client.is_some() {
            output::line(&format!("{name} has logged in"));
            return Ok(());
        }
        output::line(&format!("{name} has joined"));

        let spinner = output::spinner("");
        let report = |why: &str| {
            spinner.set_message(escape::controls(why).into_owned());
            true
        };
        let mut tolerance = None;
        let admitted =
            wait_for(&cluster.access.connector, ADMISSION_WAIT, Duration::ZERO, report, |client| {
                let settled = check_settled(client)?;
                let (Ok(text) | Err(text)) = settled.tolerance(client);
                tolerance = Some(text);
                // Peers behind NAT need a moment to find each other.
                missing_links(client, &settled.topology).map_or(Ok(()), Err)
            });
        spinner.finish_and_clear();
        output::line(&tolerance.unwrap_or_else(|| {
            format!(
                "it does not store its share of the data yet, so the cluster survives no more than before ({}); `starling \
                 status --wait` waits for that",
                admitted.err().unwrap_or_default()
            )
        }));
        Ok(())
    }

    /// The hosts to put into the invitation.
    fn hosts(&self, cluster: &Cluster) -> Result<Vec<IpAddr>, Failure> {
        let mut hosts = Vec::from_iter(self.advertise.iter().map(|host| host.ip));
        if hosts.is_empty() {
            hosts.extend(cluster.own_addresses.iter().map(|address| address.ip()));
            hosts.dedup();
            if hosts.is_empty() {
                return Err(Failure::failed(
                    "this peer has no network address yet: try again in a few seconds, or name one with --advertise",
                ));
            }
            if hosts.iter().all(IpAddr::is_loopback) {
                eprintln!(
                    "warning: this peer listens only on loopback, so the invitation works only on this machine. For other machines, restart it with --listen '[::]'\n"
                );
            }
        }
        for host in hosts.iter().skip(ADDRESSES_MAX) {
            eprintln!(
                "note: an invitation has room for {ADDRESSES_MAX} addresses; to use {host}, name it with --advertise"
            );
        }
        Ok(hosts)
    }

    /// Only the command goes to stdout, so that a script can read it.
    fn print(&self, inviter: &Inviter, cluster: &Cluster) {
        let invitation = inviter.invitation();
        match (&self.client, &self.name) {
            (Some(_), _) => eprintln!("Run this on the client's machine. {PRIVATELY}"),
            (None, Some(name)) if cluster.has_member(name) => {
                eprintln!("Stop {name} if it is running, and start it with this invitation:\n")
            }
            (None, Some(name)) => {
                eprintln!("No member is named {name} yet. Run this on the new peer. {PRIVATELY}")
            }
            (None, None) => eprintln!("Run this on the new peer. {PRIVATELY}"),
        }
        let command = if self.client.is_some() { "login" } else { "node" };
        output::line(&format!("{VARIABLE}={} starling {command}", invitation.text()));
        eprintln!(
            "\n{}Waiting for up to {} at {} (UDP). Ctrl-C cancels the invitation.",
            if self.client.is_some() {
                ""
            } else {
                "Every peer is an admin of the cluster, until it is removed.\n"
            },
            duration_text(self.ttl.as_millis() as u64),
            Vec::from_iter(invitation.addresses().map(|address| address.to_string())).join(", ")
        );
    }

    /// Serves the invitation until its peer is running in the cluster, or its client has saved its files, because until
    /// then either may crash and ask again. Returns the name.
    fn serve(&self, mut inviter: Inviter, cluster: &Cluster) -> Result<String, Failure> {
        let (mut granted, mut earlier_runs) = (None, Vec::new());
        // The monotonic clock stands still while the machine sleeps, and the wall clock can be set back.
        let (began, began_at) = (Instant::now(), SystemTime::now());
        let is_valid = || began.elapsed().max(began_at.elapsed().unwrap_or_default()) < self.ttl;
        while is_valid() {
            if let Ok(applicant) = block_on(timeout(POLL_INTERVAL, inviter.next()))
                && is_valid()
            {
                match inviter.answer(&applicant, || cluster.decide(&applicant, &mut earlier_runs)) {
                    Ok(name) => {
                        eprintln!("listed the key of {}, at {}", granted.insert(name), applicant.host)
                    }
                    Err(reason) => eprintln!("refused {}: {reason}", applicant.host),
                }
            }
            let is_done = |name: &mut String| match self.client {
                Some(_) => inviter.is_saved(),
                None => cluster.has_new_run(name, &earlier_runs),
            };
            if let Some(name) = granted.take_if(is_done) {
                return Ok(name);
            }
        }
        Err(Failure::Failed(match granted {
            None => "the invitation has expired unused; run `starling invite` for another one".to_owned(),
            Some(name) => format!(
                "the key of {name} is listed, but it has not connected to the cluster. Its own output says why, and it needs \
                 no other invitation"
            ),
        }))
    }
}
