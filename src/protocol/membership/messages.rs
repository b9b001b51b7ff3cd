//! Operator-facing messages about bootstrap and mismatched nodes.

use std::net::SocketAddr;

use starling_core::id::ClusterId;
use starling_core::ring::entry::{Entry, Name};
use starling_core::ring::replicas::Replicas;

type Terms = (Option<u16>, Replicas);

fn terms((size, replicas): Terms) -> String {
    let size = size.map_or_else(|| "an unspecified size".to_owned(), |size| format!("{size} nodes"));
    format!("{size} with {replicas} replicas")
}

/// Two candidates were started with different initial cluster sizes or replication factors.
pub(super) fn different_terms(own: &Name, mine: Terms, other: &Name, theirs: Terms) -> String {
    format!(
        "cannot bootstrap the cluster: {own} is configured for {}, but {other} for {}; start all nodes with \
         the same --found and --replicas",
        terms(mine),
        terms(theirs)
    )
}

/// Reports two nodes with the same name, or `None` if all names differ. Operators and certificates identify
/// nodes by name.
pub(super) fn duplicate_name<'a>(entries: impl Iterator<Item = &'a Entry>) -> Option<String> {
    let mut entries: Vec<&Entry> = entries.collect();
    entries.sort_by_key(|entry| (&entry.name, &entry.addresses));
    let pair = entries.windows(2).find(|pair| pair[0].name == pair[1].name)?;
    Some(format!(
        "two nodes are called {} ({} and {}); give one of them a different --name",
        pair[0].name,
        location(pair[0]),
        location(pair[1])
    ))
}

/// Gossip shows two processes with another member's id.
pub(super) fn two_processes(name: &str) -> String {
    format!(
        "two processes are running as {name}; stop one of them, and check whether its data directory is a copy \
         of the other's"
    )
}

/// Gossip shows another process with this node's id.
pub(super) fn second_process(Entry { name, id, .. }: &Entry) -> String {
    format!(
        "another process is running as {name} ({id}); stop one of the two, and check whether its data directory \
         is a copy of the other's"
    )
}

fn location(entry: &Entry) -> String {
    entry.addresses.first().map_or_else(|| "without an address".to_owned(), |address| format!("at {address}"))
}

/// Lists some of the `count` pairs of nodes that cannot reach each other.
pub(super) fn disconnected(pairs: &[(&Entry, &Entry)], count: usize) -> String {
    let pair =
        |(a, b): &(&Entry, &Entry)| format!("{} ({}) and {} ({})", a.name, location(a), b.name, location(b));
    let mut text = pairs.iter().map(pair).collect::<Vec<_>>().join(", ");
    if count > pairs.len() {
        text += &format!(", and {} more pairs", count - pairs.len());
    }
    format!(
        "these nodes cannot reach each other: {text}; allow UDP between them, or start them with an \
         --advertise address that the others can reach"
    )
}

/// The cluster was bootstrapped without this node.
pub(super) fn excluded(cluster: ClusterId) -> String {
    format!(
        "cluster {cluster} was bootstrapped without this node; restart it without --found to join the \
         cluster"
    )
}

/// A message arrived from a node in another cluster.
pub(super) fn other_cluster(from: &str, theirs: ClusterId, mine: ClusterId) -> String {
    format!(
        "{from} belongs to cluster {theirs}, and this node to cluster {mine}; clusters are never merged, so \
         check the seeds of both nodes, or give one of them an empty data directory"
    )
}

pub(super) fn gathering(here: &[String], size: u16) -> String {
    let verb = if here.len() == 1 { "is" } else { "are" };
    format!(
        "bootstrap: {} of {size} nodes {verb} present ({})",
        here.len().min(usize::from(size)),
        here.join(", ")
    )
}

pub(super) fn unconfirmed(missing: &[String]) -> String {
    if missing.is_empty() {
        "bootstrap: all nodes have confirmed; writing the cluster to disk".to_owned()
    } else {
        format!("bootstrap: waiting for {} to confirm", missing.join(", "))
    }
}

pub(super) fn bound_to(proposer: &str) -> String {
    format!(
        "bootstrap: this node has confirmed the proposal of {proposer}, and is waiting for it to create the \
         cluster"
    )
}

pub(super) fn no_cluster(seeds: &[SocketAddr]) -> String {
    if seeds.is_empty() {
        return "no cluster to join: the seed host names have not resolved yet".to_owned();
    }
    let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    format!("no cluster to join: none of the seeds ({}) has responded as a member of one", seeds.join(", "))
}

pub(super) fn missing_entries(known: usize, initial_members: usize) -> String {
    format!("discovering the initial members: {known} of {initial_members} are known")
}
