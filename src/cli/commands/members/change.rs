//! Ring changes: `starling members add`, `leave`, `remove`, `replace`, `set` and `cancel`.

use std::io::{IsTerminal, Write, stdin};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use indicatif::ProgressBar;
use starling_client::Client;
use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::entry::{Entry, Name};
use starling_core::ring::member::{RingMember, Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::wire::client::{Code, MemberView, Problem, RingAnswer, RingRequest, Topology};
use starling_core::wire::ring::RingWait;
use starling_scenario::command;

use super::preview::Preview;
use crate::args::connection::{ConnectionArgs, parse_name};
use crate::cluster::ring_change::{ask, progress_text, wait_text};
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::{NodeNames, find_member, natural_order};
use crate::requests::session::Session;

/// How often to resend the request. The ring-change leader forgets a request that is not repeated within a
/// few seconds.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// How long the change must wait for the same thing before the reason is shown. For a shorter wait, the
/// message would be out of date before anyone read it.
const WAIT_SHOWN_AFTER: Duration = Duration::from_secs(3);

/// How long the members may take to detect that the ring-change leader is down.
const DETECTION_MAX: Duration = Duration::from_secs(20);

/// How long to keep trying without a reply from any ring-change leader.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A membership change.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Change {
    /// Admit waiting nodes to the ring
    #[command(after_help = "\
Most nodes join automatically. This command is needed for nodes with `join = \"manual\"`, for the second \
node of a single-node cluster, and for nodes whose admission was cancelled. If a node is already joining, \
the command waits until it is a member.

Examples:
  starling members add n6
  starling members add n6 n7 --dry-run")]
    Add(Nodes),
    /// Decommission running members, which hand over their data and exit
    #[command(after_help = "\
Each node exits with code 3 once the other members have all of its data. The supplied systemd unit does \
not restart it.

Examples:
  # Preview how much data would move, then do it
  starling members leave n2 --dry-run
  starling members leave n2")]
    Leave(Nodes),
    /// Remove members that are permanently lost
    #[command(after_help = "\
The data of the removed members is copied from the remaining replicas. A removed node that comes back \
exits with code 3. If a node has only lost its disk, restart it with --recover instead.

Examples:
  starling members remove n3
  starling members remove n3 n4 --yes")]
    Remove {
        #[command(flatten)]
        members: Nodes,
        /// Proceed even if too few replicas of some data remain. Any data that was stored only on the lost
        /// members is given up, and those members must never run again
        #[arg(long)]
        data_lost: bool,
    },
    /// Replace a member with a new node
    #[command(after_help = "\
Start the new node with `--join manual`, so that it gets exactly the slots of the old node. If it has \
already joined by itself, the old node is simply removed. If the old node is still running, it hands over \
its data.

Examples:
  starling members replace n3=n6")]
    Replace {
        /// The member to replace and its replacement, such as n3=n6
        #[arg(value_name = "OLD=NEW", required = true, value_parser = parse_pair)]
        pairs: Vec<(Name, Name)>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Change the zone or weight of members, or the number of replicas
    #[command(after_help = "\
The cluster keeps serving while the data moves. Before you raise --replicas, check that your applications \
use the level `majority`: numeric levels such as r=2, w=2 overlap at three replicas, but not at five.

Examples:
  starling members set n1 weight=2
  starling members set n1 n2 zone=room-b weight=1
  starling members set --replicas 5 --dry-run")]
    Set {
        /// Member names, followed by their new settings: weight=NUMBER, zone=NAME
        #[arg(value_name = "NODE|weight=N|zone=NAME", required_unless_present = "replicas")]
        words: Vec<String>,
        /// The new number of replicas per key, from 1 to 7
        #[arg(long, value_name = "N", value_parser = command::replicas)]
        replicas: Option<Replicas>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Cancel the ring change in progress
    #[command(after_help = "\
The members and the number of replicas stay as they were before the change. New nodes that the change \
would have admitted then wait for `members add`.

Examples:
  starling members cancel")]
    Cancel {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Nodes {
    /// Node names
    #[arg(value_name = "NODE", required = true, value_parser = parse_name)]
    nodes: Vec<Name>,
    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeOptions {
    /// Print the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation, and print the plan to stderr. Implied if stdin is not a terminal, except
    /// with --data-lost
    #[arg(long, short)]
    yes: bool,
    /// Start even if the new slots do not seem to fit on a node's disk. Copying pauses before a disk is full
    #[arg(long)]
    ignore_disk_space: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_pair(text: &str) -> Result<(Name, Name), String> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW, such as n3=n6")?;
    Ok((Name::new(old)?, Name::new(new)?))
}

impl Change {
    pub(super) fn run(self) -> CommandResult {
        match &self {
            Change::Cancel { connection } => cancel(connection),
            Change::Leave(Nodes { options, .. }) | Change::Remove { members: Nodes { options, .. }, .. } => {
                change(options, |members| self.edits(members))
            }
            Change::Add(Nodes { nodes, options }) => {
                await_joins(options, nodes)?;
                change(options, |members| self.edits(members))
            }
            Change::Replace { pairs, options } => {
                await_joins(options, &Vec::from_iter(pairs.iter().map(|(_, new)| new.clone())))?;
                change(options, |members| self.edits(members))
            }
            Change::Set { words, replicas, options } => {
                let settings = match words[..] {
                    [] => Settings::default(),
                    _ => Settings::parse(words).map_err(Failure::Usage)?,
                };
                change(options, |members| {
                    let edits = settings.names.iter().map(|name| members.set(name, &settings));
                    edits.chain(replicas.map(RingEdit::Replicas).map(Ok)).collect()
                })
            }
        }
    }

    fn edits(&self, members: &Members<'_>) -> Result<Vec<RingEdit>, String> {
        match self {
            Change::Add(add) => add.nodes.iter().map(|name| members.add(name)).collect(),
            Change::Leave(leave) => leave.nodes.iter().map(|name| members.leave(name)).collect(),
            Change::Remove { members: Nodes { nodes, .. }, data_lost } => {
                nodes.iter().map(|name| members.remove(name, *data_lost)).collect()
            }
            Change::Replace { pairs, .. } => {
                pairs.iter().map(|pair| members.replace(pair, pairs.len())).collect()
            }
            Change::Set { .. } | Change::Cancel { .. } => Ok(Vec::new()),
        }
    }
}

/// The arguments of `members set`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Settings {
    names: Vec<Name>,
    zone: Option<Zone>,
    weight: Option<Weight>,
}

impl Settings {
    fn parse(words: &[String]) -> Result<Settings, String> {
        let mut settings = Settings::default();
        for word in words {
            match word.split_once('=') {
                None => settings.names.push(Name::new(word)?),
                Some((what, text)) if what.eq_ignore_ascii_case("zone") => {
                    settings.zone = Some(Zone::new(text).map_err(|error| error.to_string())?);
                }
                Some((what, text)) if what.eq_ignore_ascii_case("weight") => {
                    let number =
                        text.parse().map_err(|_| format!("invalid weight {text:?}: expected 1 to 1024"))?;
                    settings.weight = Some(Weight::new(number).map_err(|error| error.to_string())?);
                }
                Some((what, _)) if what.eq_ignore_ascii_case("replicas") => {
                    return Err("the number of replicas is not a member setting: use --replicas N".to_owned());
                }
                Some((what, _)) => {
                    return Err(format!("unknown member setting {what:?}: expected zone or weight"));
                }
            }
        }
        if settings.names.is_empty() || (settings.zone.is_none() && settings.weight.is_none()) {
            return Err("expected member names and settings, such as `members set n1 weight=2`".to_owned());
        }
        Ok(settings)
    }
}

/// Resolves node names and builds ring edits.
struct Members<'a> {
    topology: &'a Topology,
    ring: &'a VersionedRing,
}

impl Members<'_> {
    /// Finds a node by name. The match is case-insensitive if that is unambiguous.
    fn find(&self, name: &Name) -> Result<&MemberView, String> {
        let members = self.topology.members.iter();
        // A node that has left the ring may still be listed alongside a new node with the same name. Prefer
        // the new node.
        let staying = members.clone().filter(|member| !self.ring.is_retired(member.entry.id));
        find_member(staying, name).or_else(|| find_member(members, name)).ok_or_else(|| {
            let mut names: Vec<&str> = self.entries().map(|entry| entry.name.as_str()).collect();
            names.sort_by_key(|name| natural_order(name));
            format!("the cluster has no node {name}; its nodes are {}", names.join(", "))
        })
    }

    fn add(&self, name: &Name) -> Result<RingEdit, String> {
        let member = self.find(name)?;
        if !member.reachable && !self.ring.members().contains(member.entry.id) {
            return Err(format!("{name} is unreachable: start it first"));
        }
        Ok(RingEdit::Add { node: member.entry.id })
    }

    fn leave(&self, name: &Name) -> Result<RingEdit, String> {
        let member = self.find(name)?;
        if member.reachable {
            Ok(RingEdit::Remove { node: member.entry.id, is_lost: false })
        } else {
            Err(format!(
                "{name} is unreachable, so it cannot hand over its data: start it first, or run `starling \
                 members remove {name}` if it is lost for good"
            ))
        }
    }

    fn remove(&self, name: &Name, data_lost: bool) -> Result<RingEdit, String> {
        let member = self.find(name)?;
        let node = member.entry.id;
        if member.reachable {
            Err(format!(
                "{name} is still running: use `starling members leave {name}` so that it hands over its \
                 data. To remove it anyway, stop it first"
            ))
        } else if data_lost {
            Ok(RingEdit::GiveUp { node })
        } else {
            Ok(RingEdit::Remove { node, is_lost: true })
        }
    }

    /// `pairs` is the number of replacements in the command.
    fn replace(&self, (old_name, new_name): &(Name, Name), pairs: usize) -> Result<RingEdit, String> {
        self.add(new_name)?;
        let (old, new, members) = (self.find(old_name)?, self.find(new_name)?, self.ring.members());
        let is_lost = !old.reachable;
        if !members.contains(old.entry.id) || !members.contains(new.entry.id) {
            return Ok(RingEdit::Replace { old: old.entry.id, new: new.entry.id, is_lost });
        }
        // A mistyped name must not shrink the cluster to fewer members than replicas.
        let has_joined = self.ring.version() > RingVersion::FIRST
            && members.as_slice().len() >= self.topology.replicas.get() + pairs;
        if !has_joined || old.entry.id == new.entry.id {
            return Err(format!(
                "{new_name} is already a member, so it cannot replace {old_name}; start a new node, or use \
                 `starling members {} {old_name}`",
                if is_lost { "remove" } else { "leave" }
            ));
        }
        eprintln!("{new_name} has already joined, so the change only removes {old_name}");
        Ok(RingEdit::Remove { node: old.entry.id, is_lost })
    }

    fn set(&self, name: &Name, settings: &Settings) -> Result<RingEdit, String> {
        let (zone, weight) = (settings.zone.clone(), settings.weight);
        Ok(RingEdit::Set { node: self.find(name)?.entry.id, zone, weight })
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.topology.members.iter().map(|member| &member.entry)
    }

    /// The ring version that would start the change, or `None` if the edits change nothing.
    fn next(&self, edits: &[RingEdit]) -> Result<Option<VersionedRing>, String> {
        let newcomer = |node| self.entries().find(|entry| entry.id == node).map(RingMember::from);
        edit::apply(self.ring, self.topology.replicas, edits, newcomer).map_err(|error| {
            let names = NodeNames::of_members(&self.topology.members);
            let name = |text: String, entry: &Entry| text.replace(&entry.id.to_string(), &names.of(entry.id));
            self.entries().fold(error.to_string(), name)
        })
    }
}

/// Fetches the ring from the ring-change leader. Retries, because if the leader has just failed, it takes a
/// few seconds for another node to take over.
fn ask_leader(client: &Client, leader: &mut Option<Name>) -> Result<RingAnswer, Failure> {
    let began = Instant::now();
    loop {
        match ask(client, leader, &RingRequest::QUESTION) {
            Ok(answer) => return Ok(answer),
            Err(problem) if began.elapsed() > DETECTION_MAX || is_refusal(&problem) => {
                return Err(Failure::failed(problem));
            }
            Err(_) => std::thread::sleep(REPEAT_EVERY),
        }
    }
}

/// Whether the error is permanent, so that retrying is pointless.
fn is_refusal(problem: &Problem) -> bool {
    matches!(problem.code, Code::BadRequest | Code::Forbidden)
}

/// Waits for any of these nodes that is in the middle of joining by itself.
fn await_joins(options: &ChangeOptions, nodes: &[Name]) -> CommandResult {
    if options.dry_run {
        return Ok(());
    }
    let connection = &options.connection;
    let (session, mut leader) = (Session::connect(connection)?, connection.via.clone());
    let (client, mut last_text) = (session.client(), String::new());
    let progress = output::spinner("");
    loop {
        let (answer, members) = (ask_leader(client, &mut leader)?, client.members());
        let is_joining = |member: &&MemberView| answer.ring.joining().any(|node| node == member.entry.id);
        let joining = nodes.iter().find(|new| find_member(members.iter().filter(is_joining), new).is_some());
        // A change that also removes a member is an operator's, and `change` reports it.
        let Some(name) = joining.filter(|_| answer.ring.leaving().next().is_none()) else {
            progress.finish_and_clear();
            return Ok(());
        };
        let statuses = ask_reachable(client);
        let reason = wait_text(client, &statuses, None).unwrap_or_else(|| progress_text(&statuses, &answer));
        show(&progress, &mut last_text, format!("waiting for {name} to finish joining: {reason}"));
        std::thread::sleep(REPEAT_EVERY);
    }
}

/// Updates the spinner, or prints the text if it has changed and there is no terminal.
fn show(progress: &ProgressBar, last_text: &mut String, text: String) {
    if progress.is_hidden() && text != *last_text {
        eprintln!("{text}");
    }
    progress.set_message(output::escape::controls(&text).into_owned());
    *last_text = text;
}

fn change(
    options: &ChangeOptions,
    edits: impl Fn(&Members<'_>) -> Result<Vec<RingEdit>, String>,
) -> CommandResult {
    let session = Session::connect(&options.connection)?;
    let client = session.client();
    let mut leader = options.connection.via.clone();
    let RingAnswer { ring, .. } = ask_leader(client, &mut leader)?;
    // Use the leader's view of the members, since the leader decides.
    let topology = match &leader {
        Some(leader) => block_on(client.topology_of(leader)),
        None => block_on(client.topology()),
    };
    let topology = topology.map_err(Failure::failed)?;
    let members = Members { topology: &topology, ring: &ring };
    let edits = edits(&members).map_err(Failure::failed)?;
    let gives_up = edits.iter().any(|edit| edit.given_up().is_some());
    // A change that depends on lost members can never finish, so `--data-lost` cancels and supersedes it.
    let cancelled = ring.cancel().filter(|_| gives_up);
    if *ring.stage() != RingStage::Stable && cancelled.is_none() {
        return Err(Failure::failed(
            "another ring change is in progress: see `starling status`, or cancel it with `starling members \
             cancel`",
        ));
    }
    let members = Members { topology: &topology, ring: cancelled.as_ref().unwrap_or(&ring) };
    let Some(next) = members.next(&edits).map_err(Failure::failed)? else {
        output::line("nothing to change: the ring is already in the requested state");
        return Ok(());
    };
    let preview = Preview::of(&topology, &ring, &next, &ask_reachable(client));
    preview.check(&topology, &ring).map_err(Failure::Failed)?;
    if options.dry_run {
        output::line(&preview.text());
        return Ok(());
    }
    if !options.ignore_disk_space && !preview.space_shortages().is_empty() {
        eprintln!("{}", preview.text());
        return Err(Failure::failed(
            "nothing was changed, because the data would not fit: add disk space or nodes first, or pass \
             --ignore-disk-space",
        ));
    }
    if stdin().is_terminal() && !options.yes {
        output::line(&preview.text());
        if !is_confirmed() {
            return Err(Failure::failed("nothing was changed"));
        }
    } else {
        // Print the plan to stderr, like the progress, so that scripts see only the result on stdout.
        eprintln!("{}", preview.text());
        if gives_up && !options.yes {
            return Err(Failure::failed(
                "--data-lost needs confirmation, and there is no terminal: add --yes",
            ));
        }
    }
    follow(client, leader, &topology, RingRequest { edits, since: ring.version(), cancel: None })
}

/// Asks the user for confirmation.
fn is_confirmed() -> bool {
    let _ = std::io::stderr().write_all(b"Change the ring? [y/N] ");
    let mut answer = String::new();
    let is_read = stdin().read_line(&mut answer).is_ok();
    is_read && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

/// Resends the request and shows progress until the change has finished.
fn follow(
    client: &Client,
    mut leader: Option<Name>,
    topology: &Topology,
    request: RingRequest,
) -> CommandResult {
    let began = Instant::now();
    let progress = output::spinner("starting the ring change");
    let (mut answered_at, mut last_text) = (began, String::new());
    let (mut waits_for, mut waiting_since) = (None, began);
    loop {
        match ask(client, &mut leader, &request) {
            Ok(answer) => {
                answered_at = Instant::now();
                let members = Members { topology, ring: &answer.ring };
                let leaving = request.edits.iter().filter_map(RingEdit::leaving);
                let has_handed_over = leaving.clone().all(|node| !answer.ring.handing_over().contains(&node));
                if *answer.ring.stage() == RingStage::Stable
                    && has_handed_over
                    && members.next(&request.edits).is_ok_and(|next| next.is_none())
                {
                    progress.finish_and_clear();
                    let seconds = began.elapsed().as_secs_f64();
                    output::line(&format!("done after {seconds:.1} s: {}", summary(&answer.ring)));
                    return Ok(());
                }
                if answer.ring.was_called_off_since(request.since) {
                    progress.finish_and_clear();
                    return Err(Failure::failed("the ring change was cancelled; the ring is unchanged"));
                }
                let statuses = ask_reachable(client);
                let mut text = progress_text(&statuses, &answer);
                if waits_for != answer.waits_for {
                    (waits_for, waiting_since) = (answer.waits_for.clone(), Instant::now());
                }
                let wait = waits_for.as_ref().filter(|_| waiting_since.elapsed() > WAIT_SHOWN_AFTER);
                if let Some(reason) = wait_text(client, &statuses, wait) {
                    text = format!("{text}; {reason}");
                }
                if matches!(wait, Some(RingWait::Unreachable(node)) if leaving.clone().any(|other| other == *node))
                {
                    text += ": start it, or run `starling members remove` if it is lost for good";
                }
                show(&progress, &mut last_text, text);
            }
            Err(problem) if is_refusal(&problem) => {
                progress.finish_and_clear();
                return Err(Failure::failed(problem));
            }
            Err(problem) if answered_at.elapsed() > SILENCE_MAX => {
                progress.finish_and_clear();
                return Err(Failure::Failed(format!(
                    "{problem}. The ring change may still be in progress: check `starling status`"
                )));
            }
            Err(_) => {}
        }
        std::thread::sleep(REPEAT_EVERY);
    }
}

fn summary(ring: &VersionedRing) -> String {
    let (members, version) = (ring.members().as_slice().len(), ring.version().0);
    let plural = if members == 1 { "" } else { "s" };
    let replicas = match ring.stated_replicas().map(Replicas::get) {
        None => String::new(),
        Some(1) => " and 1 replica per key".to_owned(),
        Some(count) => format!(" and {count} replicas per key"),
    };
    format!("the ring has {members} member{plural}{replicas} (version {version})")
}

fn cancel(connection: &ConnectionArgs) -> CommandResult {
    let session = Session::connect(connection)?;
    let mut leader = connection.via.clone();
    let began = Instant::now();
    let mut request = RingRequest::QUESTION;
    loop {
        let answer = match request.cancel {
            None => ask_leader(session.client(), &mut leader)?,
            Some(_) => ask(session.client(), &mut leader, &request).map_err(Failure::failed)?,
        };
        let is_changing = *answer.ring.stage() != RingStage::Stable;
        match request.cancel {
            None if !is_changing => {
                return Err(Failure::failed("no ring change is in progress"));
            }
            Some(_) if !is_changing => {
                output::line(&summary(&answer.ring));
                return Ok(());
            }
            _ if began.elapsed() > SILENCE_MAX => {
                return Err(Failure::failed(
                    "timed out cancelling the ring change: a majority of the members must be up",
                ));
            }
            _ => request.cancel = Some(answer.ring.version()),
        }
        std::thread::sleep(REPEAT_EVERY / 4);
    }
}
