//! Ring changes: `starling members add`, `leave`, `remove`, `replace`, `set` and `cancel`.

use std::io::{IsTerminal, Write, stdin};

use starling_core::id::NodeId;
use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::entry::Entry;
use starling_core::ring::member::{RingMember, Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{MemberView, RingAnswer, RingRequest, Topology};
use starling_scenario::command;

use super::address::{parse_member, resolve};
use super::eviction::{Eviction, IssuedArgs};
use super::leader::{ask_leader, await_joins, cancel, follow, leader_topology};
use super::preview::Preview;
use crate::args::connection::ConnectionArgs;
use crate::cluster::access::Access;
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::{NodeNames, find_member, natural_order};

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
Each node exits with code 3 once the other members have all of its data. The supplied systemd units do \
not restart it. In a cluster of peers, its key is then revoked everywhere.

Examples:
  # Preview how much data would move, then do it
  starling members leave n2 --dry-run
  starling members leave n2")]
    Leave {
        #[command(flatten)]
        members: Nodes,
        #[command(flatten)]
        issued: IssuedArgs,
    },
    /// Remove members that are permanently lost, or shut out a peer
    #[command(after_help = "\
The data of the removed members is copied from the remaining replicas. A removed node that comes back \
exits with code 3. If a node has only lost its disk, restart it with --recover instead, or for a peer, \
use `starling invite --name`.

In a cluster of peers, this revokes the member's key everywhere, and also works while it is running.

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
        #[command(flatten)]
        issued: IssuedArgs,
    },
    /// Replace a member with a new node
    #[command(after_help = "\
Start the new node with `--join manual`, so that it gets exactly the slots of the old node. If it has \
already joined by itself, the old node is simply removed, which needs --yes if NEW is an initial member. \
If the old node is still running, it hands over \
its data.

Examples:
  starling members replace n3=n6")]
    Replace {
        /// The member to replace and its replacement, such as n3=n6
        #[arg(value_name = "OLD=NEW", required = true, value_parser = parse_pair)]
        pairs: Vec<(String, String)>,
        #[command(flatten)]
        issued: IssuedArgs,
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
    /// Node names or addresses
    #[arg(value_name = "NODE", required = true, value_parser = parse_member)]
    nodes: Vec<String>,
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

impl ChangeOptions {
    fn await_joins(&self, nodes: &[String]) -> CommandResult {
        if self.dry_run { Ok(()) } else { await_joins(&self.connection, nodes) }
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW, such as n3=n6")?;
    Ok((parse_member(old)?, parse_member(new)?))
}

impl Change {
    pub(super) fn run(self) -> CommandResult {
        match &self {
            Change::Cancel { connection } => cancel(connection),
            Change::Leave { members: Nodes { options, .. }, issued }
            | Change::Remove { members: Nodes { options, .. }, issued, .. } => {
                change(options, *issued, |members| self.edits(members))
            }
            Change::Add(Nodes { nodes, options }) => {
                options.await_joins(nodes)?;
                change(options, IssuedArgs::default(), |members| self.edits(members))
            }
            Change::Replace { pairs, issued, options } => {
                options.await_joins(&Vec::from_iter(pairs.iter().map(|(_, new)| new.clone())))?;
                change(options, *issued, |members| self.edits(members))
            }
            Change::Set { words, replicas, options } => {
                let settings = match words[..] {
                    [] => Settings::default(),
                    _ => Settings::parse(words).map_err(Failure::Usage)?,
                };
                change(options, IssuedArgs::default(), |members| {
                    let edits = settings.names.iter().map(|name| members.set(name, &settings));
                    edits.chain(replicas.map(RingEdit::Replicas).map(Ok)).collect()
                })
            }
        }
    }

    fn edits(&self, members: &Members<'_>) -> Result<Vec<RingEdit>, String> {
        match self {
            Change::Add(add) => add.nodes.iter().map(|name| members.add(name)).collect(),
            Change::Leave { members: leave, .. } => {
                leave.nodes.iter().map(|name| members.leave(name)).collect()
            }
            Change::Remove { members: Nodes { nodes, .. }, data_lost, .. } => {
                nodes.iter().map(|name| members.remove(name, *data_lost)).collect()
            }
            Change::Replace { pairs, options, .. } => pairs
                .iter()
                .map(|pair| members.replace(pair, pairs.len(), options.yes || options.dry_run))
                .collect(),
            Change::Set { .. } | Change::Cancel { .. } => Ok(Vec::new()),
        }
    }
}

/// The arguments of `members set`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Settings {
    names: Vec<String>,
    zone: Option<Zone>,
    weight: Option<Weight>,
}

impl Settings {
    fn parse(words: &[String]) -> Result<Settings, String> {
        let mut settings = Settings::default();
        for word in words {
            match word.split_once('=') {
                None => settings.names.push(parse_member(word)?),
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
pub(super) struct Members<'a> {
    pub(super) topology: &'a Topology,
    pub(super) ring: &'a VersionedRing,
    pub(super) initial_members: &'a [NodeId],
    /// Whether the cluster has an access list, so that a removal stops a running member.
    pub(super) can_evict: bool,
}

impl Members<'_> {
    /// Finds a node by name or address. The match is case-insensitive if that is unambiguous.
    fn find(&self, name: &str) -> Result<&MemberView, String> {
        let (name, members) = (&resolve(&self.topology.members, name)?, self.topology.members.iter());
        // A node that has left the ring may still be listed alongside a new node with the same name. Prefer
        // the new node.
        let staying = members.clone().filter(|member| !self.ring.is_retired(member.entry.id));
        find_member(staying, name).or_else(|| find_member(members, name)).ok_or_else(|| {
            let mut names: Vec<&str> = self.entries().map(|entry| entry.name.as_str()).collect();
            names.sort_by_key(|name| natural_order(name));
            format!("the cluster has no node {name}; its nodes are {}", names.join(", "))
        })
    }

    fn add(&self, name: &str) -> Result<RingEdit, String> {
        let member = self.find(name)?;
        if !member.reachable && !self.ring.members().contains(member.entry.id) {
            return Err(format!("{name} is unreachable: start it first"));
        }
        Ok(RingEdit::Add { node: member.entry.id })
    }

    fn leave(&self, name: &str) -> Result<RingEdit, String> {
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

    fn remove(&self, name: &str, data_lost: bool) -> Result<RingEdit, String> {
        let member = self.find(name)?;
        let node = member.entry.id;
        if member.reachable && !self.can_evict {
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
    fn replace(
        &self,
        (old_name, new_name): &(String, String),
        pairs: usize,
        is_confirmed: bool,
    ) -> Result<RingEdit, String> {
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
        if self.initial_members.contains(&new.entry.id) && !is_confirmed {
            return Err(format!(
                "{new_name} has been a member since the cluster began, so this would only remove {old_name}, and \
                 add no node. Check the name, or pass --yes"
            ));
        }
        eprintln!("{new_name} has already joined, so the change only removes {old_name}");
        Ok(RingEdit::Remove { node: old.entry.id, is_lost })
    }

    fn set(&self, name: &str, settings: &Settings) -> Result<RingEdit, String> {
        let (zone, weight) = (settings.zone.clone(), settings.weight);
        Ok(RingEdit::Set { node: self.find(name)?.entry.id, zone, weight })
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.topology.members.iter().map(|member| &member.entry)
    }

    /// The ring version that would start the change, or `None` if the edits change nothing.
    pub(super) fn next(&self, edits: &[RingEdit]) -> Result<Option<VersionedRing>, String> {
        let newcomer = |node| self.entries().find(|entry| entry.id == node).map(RingMember::from);
        edit::apply(self.ring, self.topology.replicas, edits, newcomer).map_err(|error| {
            let names = NodeNames::of_members(&self.topology.members);
            let name = |text: String, entry: &Entry| text.replace(&entry.id.to_string(), &names.of(entry.id));
            self.entries().fold(error.to_string(), name)
        })
    }
}

fn change(
    options: &ChangeOptions,
    issued: IssuedArgs,
    edits: impl Fn(&Members<'_>) -> Result<Vec<RingEdit>, String>,
) -> CommandResult {
    let access = Access::connect(&options.connection)?;
    let client = &access.client;
    let mut leader = options.connection.via.clone();
    let RingAnswer { ring, initial_members, .. } = ask_leader(client, &mut leader)?;
    let topology = leader_topology(client, leader.as_ref())?;
    let list = access.ask(AccessRequest::Show).map_err(Failure::failed)?;
    let can_evict = matches!(list, AccessAnswer::List(_));
    let members = Members { topology: &topology, ring: &ring, initial_members: &initial_members, can_evict };
    let edits = edits(&members).map_err(Failure::failed)?;
    let eviction = Eviction::of(&access, list, (&topology, &ring), &edits, issued);
    let given_up = Vec::from_iter(edits.iter().filter_map(RingEdit::given_up));
    let gives_up = !given_up.is_empty();
    // A change that depends on lost members can never finish, so `--data-lost` cancels and supersedes it.
    let cancelled = ring.cancel().filter(|_| gives_up);
    if *ring.stage() != RingStage::Stable && cancelled.is_none() {
        return Err(Failure::failed(
            "another ring change is in progress: see `starling status`, or cancel it with `starling members \
             cancel`",
        ));
    }
    let members = Members { ring: cancelled.as_ref().unwrap_or(&ring), ..members };
    let next = members.next(&edits).map_err(Failure::failed)?;
    let preview = next.as_ref().map(|next| Preview::of(&topology, &ring, next, &ask_reachable(client)));
    let plan = Vec::from_iter(preview.iter().map(Preview::text).chain(eviction.iter().map(Eviction::text)))
        .join("\n");
    if plan.is_empty() {
        output::line("nothing to change: the ring is already in the requested state");
        return Ok(());
    }
    if let Some((preview, next)) = preview.as_ref().zip(next.as_ref()) {
        check_quorums(preview, &topology, (&ring, next))?;
    }
    if options.dry_run {
        output::line(&plan);
        return Ok(());
    }
    eviction.iter().try_for_each(Eviction::check)?;
    if !options.ignore_disk_space && preview.is_some_and(|preview| !preview.space_shortages().is_empty()) {
        eprintln!("{plan}");
        return Err(Failure::failed(
            "nothing was changed, because the data would not fit: add disk space or nodes first, or pass \
             --ignore-disk-space",
        ));
    }
    confirm(&plan, options.yes, gives_up)?;

    let request = RingRequest { edits, since: ring.version(), cancel: None };
    // The leader may be one of the peers that are about to be shut out.
    let leader = access.own_peer().filter(|_| gives_up && eviction.is_some()).or(leader);
    let follow = || if next.is_some() { follow(client, leader, &topology, request) } else { Ok(()) };
    match eviction {
        Some(eviction) => eviction.finish(eviction.begin(&given_up, next.is_some()).and_then(|()| follow())),
        None => follow(),
    }
}

/// A running peer that is removed as lost is shut out as soon as the change begins, so it counts as down.
fn check_quorums(
    preview: &Preview,
    topology: &Topology,
    (ring, next): (&VersionedRing, &VersionedRing),
) -> CommandResult {
    let mut without = topology.clone();
    for member in without.members.iter_mut().filter(|member| next.is_dispensable(member.entry.id)) {
        member.reachable = false;
    }
    let note =
        if without == *topology { "" } else { "a running peer is shut out first, so it counts as down: " };
    preview.check(&without, ring).map_err(|problem| Failure::Failed(format!("{note}{problem}")))
}

fn confirm(plan: &str, yes: bool, gives_up: bool) -> CommandResult {
    if stdin().is_terminal() && !yes {
        output::line(plan);
        return if is_confirmed() { Ok(()) } else { Err(Failure::failed("nothing was changed")) };
    }
    // Print the plan to stderr, like the progress, so that scripts see only the result on stdout.
    eprintln!("{plan}");
    if gives_up && !yes {
        return Err(Failure::failed("--data-lost needs confirmation, and there is no terminal: add --yes"));
    }
    Ok(())
}

/// Asks the user for confirmation.
fn is_confirmed() -> bool {
    let _ = std::io::stderr().write_all(b"Change the ring? [y/N] ");
    let mut answer = String::new();
    let is_read = stdin().read_line(&mut answer).is_ok();
    is_read && matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}
