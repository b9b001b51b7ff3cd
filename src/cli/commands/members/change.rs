//! Ring changes: `starling members add`, `leave`, `remove`, `replace`, `set` and `cancel`.

use std::io::{IsTerminal, Write, stdin};
use std::time::Instant;

use futures_lite::future::block_on;
use starling_admin::{Eviction, Issued, NOT_ENABLED, Operator, Survey};
use starling_core::ring::edit::RingEdit;
use starling_core::ring::member::{Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::wire::access::AccessAnswer;
use starling_core::wire::client::MemberView;
use starling_scenario::command;

use super::address::{parse_member, resolve};
use super::preview::Preview;
use super::progress::{Spinner, await_joins, show_result, summary};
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
would have admitted then wait for `members add`. A peer that `members remove` has shut out cannot return, so its \
removal starts again.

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

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct IssuedArgs {
    /// Keep the clients, tokens and waiting peers that the departing peer has issued
    #[arg(long)]
    keep_issued: bool,
    /// Revoke them instead
    #[arg(long, conflicts_with = "keep_issued")]
    revoke_issued: bool,
}

impl IssuedArgs {
    fn choice(self) -> Issued {
        match self {
            IssuedArgs { keep_issued: true, .. } => Issued::Keep,
            IssuedArgs { revoke_issued: true, .. } => Issued::Revoke,
            _ => Issued::Undecided,
        }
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
            Change::Add(Nodes { nodes, options }) => change(options, nodes, Issued::Undecided, |survey| {
                nodes.iter().map(|name| Ok(survey.add(find(survey, name)?)?)).collect()
            }),
            Change::Leave { members: Nodes { nodes, options }, issued } => {
                change(options, &[], issued.choice(), |survey| {
                    nodes.iter().map(|name| Ok(survey.leave(find(survey, name)?)?)).collect()
                })
            }
            Change::Remove { members: Nodes { nodes, options }, data_lost, issued } => {
                change(options, &[], issued.choice(), |survey| {
                    nodes.iter().map(|name| Ok(survey.remove(find(survey, name)?, *data_lost)?)).collect()
                })
            }
            Change::Replace { pairs, issued, options } => {
                let replace = |survey: &Survey, (old, new): &(String, String)| {
                    let pair = [find(survey, old)?, find(survey, new)?];
                    let edit = survey.replace(pair, pairs.len(), options.yes || options.dry_run)?;
                    if matches!(edit, RingEdit::Remove { .. }) {
                        eprintln!("{new} has already joined, so the change only removes {old}");
                    }
                    Ok(edit)
                };
                let new = Vec::from_iter(pairs.iter().map(|(_, new)| new.clone()));
                change(options, &new, issued.choice(), |survey| {
                    pairs.iter().map(|pair| replace(survey, pair)).collect()
                })
            }
            Change::Set { words, replicas, options } => {
                let Settings { names, zone, weight } = match words[..] {
                    [] => Settings::default(),
                    _ => Settings::parse(words).map_err(Failure::Usage)?,
                };
                change(options, &[], Issued::Undecided, |survey| {
                    let set = |name: &String| {
                        Ok(RingEdit::Set { node: find(survey, name)?.entry.id, zone: zone.clone(), weight })
                    };
                    names.iter().map(set).chain(replicas.map(RingEdit::Replicas).map(Ok)).collect()
                })
            }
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

/// Finds a node by name or address. The match is case-insensitive if that is unambiguous.
fn find<'a>(survey: &'a Survey, name: &str) -> Result<&'a MemberView, Failure> {
    let members = survey.topology.members.iter();
    let name = &resolve(&survey.topology.members, name).map_err(Failure::Failed)?;
    // A node that has left the ring may still be listed alongside a new node with the same name. Prefer
    // the new node.
    let staying = members.clone().filter(|member| !survey.ring.is_retired(member.entry.id));
    find_member(staying, name).or_else(|| find_member(members.clone(), name)).ok_or_else(|| {
        let mut names: Vec<&str> = members.map(|member| member.entry.name.as_str()).collect();
        names.sort_by_key(|name| natural_order(name));
        Failure::Failed(format!("the cluster has no node {name}; its nodes are {}", names.join(", ")))
    })
}

fn connect(connection: &ConnectionArgs) -> Result<Operator, Failure> {
    Ok(Access::connect(connection)?.operator(connection.via.clone()))
}

/// `newcomers` are the nodes that the command would admit, unless they are joining by themselves.
fn change(
    options: &ChangeOptions,
    newcomers: &[String],
    issued: Issued,
    edits: impl Fn(&Survey) -> Result<Vec<RingEdit>, Failure>,
) -> CommandResult {
    let mut operator = connect(&options.connection)?;
    let client = &operator.client.clone();
    if !options.dry_run && !newcomers.is_empty() {
        await_joins(&mut operator, newcomers)?;
    }
    let survey = block_on(operator.survey())?;
    let edits = edits(&survey)?;
    if matches!(survey.access, AccessAnswer::Convertible { .. })
        && edits.iter().any(|edit| edit.leaving().is_some())
    {
        eprintln!("note: a removed node keeps its access, because {NOT_ENABLED}");
    }
    let Some(plan) = survey.plan(edits, issued)? else {
        output::line("nothing to change: the ring is already in the requested state");
        return Ok(());
    };
    let Survey { topology, ring, .. } = &plan.survey;
    let preview = plan.next.as_ref().map(|next| Preview::of(topology, ring, next, &ask_reachable(client)));
    let text =
        Vec::from_iter(preview.iter().map(Preview::text).chain(plan.eviction.iter().map(Eviction::text)));
    let text = text.join("\n");
    if options.dry_run {
        output::line(&text);
        return Ok(());
    }
    plan.eviction.iter().try_for_each(Eviction::check)?;
    if !options.ignore_disk_space && preview.is_some_and(|preview| !preview.space_shortages().is_empty()) {
        eprintln!("{text}");
        return Err(Failure::failed(
            "nothing was changed, because the data would not fit: add disk space or nodes first, or pass \
             --ignore-disk-space",
        ));
    }
    confirm(&text, options.yes, !plan.given_up().is_empty())?;

    let (began, mut spinner) = (Instant::now(), Spinner::new("starting the ring change"));
    let done =
        block_on(operator.execute(&plan, &mut |progress| spinner.show_progress(client, &plan, progress)))?;
    drop(spinner);
    show_result(&plan, &done, began.elapsed());
    Ok(())
}

fn cancel(connection: &ConnectionArgs) -> CommandResult {
    let mut operator = connect(connection)?;
    let ring = block_on(operator.cancel())?;
    output::line(&summary(&ring));
    let lost = NodeNames::of_members(&operator.client.members()).all(&Vec::from_iter(ring.lost_members()));
    if !lost.is_empty() {
        eprintln!("the removal of {} starts again, because a revocation cannot be undone", lost.join(", "));
    }
    Ok(())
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
