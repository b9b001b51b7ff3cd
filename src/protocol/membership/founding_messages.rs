//! Operator-facing messages about bootstrap and mismatched nodes.

use std::net::SocketAddr;

use crate::protocol::id::ClusterId;
use crate::protocol::ring::entry::{Entry, Name};
use crate::protocol::ring::replicas::Replicas;

type Terms = (Option<u16>, Replicas);

fn terms((size, replicas): Terms) -> String {
    let size = size.map_or_else(|| "no size".to_owned(), |size| format!("{size} nodes"));
    format!("{size} and {replicas} replicas")
}

/// Two candidates were started with different initial cluster sizes or replication factors.
pub(super) fn different_terms(own: &Name, mine: Terms, other: &Name, theirs: Terms) -> String {
    format!(
        "the cluster cannot be founded: {own} was told to found one of {}, but {other} one of {}; start all of them with the same --found and --replicas",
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
        "two nodes are called {} ({} and {}); give one of them another --name",
        pair[0].name,
        location(pair[0]),
        location(pair[1])
    ))
}

fn location(entry: &Entry) -> String {
    entry.addresses.first().map_or_else(|| "without an address".to_owned(), |address| format!("at {address}"))
}

/// Lists some of the `count` pairs of nodes that cannot hear each other.
pub(super) fn disconnected(pairs: &[(&Entry, &Entry)], count: usize) -> String {
    let pair =
        |(a, b): &(&Entry, &Entry)| format!("{} ({}) and {} ({})", a.name, location(a), b.name, location(b));
    let mut text = pairs.iter().map(pair).collect::<Vec<_>>().join(", ");
    if count > pairs.len() {
        text += &format!(", and {} more pairs", count - pairs.len());
    }
    format!(
        "these do not hear each other: {text}. Let UDP through between them, or start them with an --advertise address that the \
         others reach"
    )
}

/// The cluster was bootstrapped without this node.
pub(super) fn excluded(cluster: ClusterId) -> String {
    format!(
        "the cluster {cluster} was founded without this node; start it without --found to join it as a learner"
    )
}

/// A message arrived from a node in another cluster.
pub(super) fn other_cluster(from: &str, theirs: ClusterId, mine: ClusterId) -> String {
    format!(
        "{from} belongs to cluster {theirs}, this node to cluster {mine}: they are never merged; check the seeds of both, or give one of them an empty data directory"
    )
}

pub(super) fn gathering(here: &[String], size: u16) -> String {
    let verb = if here.len() == 1 { "is" } else { "are" };
    format!(
        "founding: {} of {size} nodes {verb} here ({})",
        here.len().min(usize::from(size)),
        here.join(", ")
    )
}

pub(super) fn unconfirmed(missing: &[String]) -> String {
    if missing.is_empty() {
        "founding: all have confirmed, the cluster is being written".to_owned()
    } else {
        format!("founding: waiting for {} to confirm", missing.join(", "))
    }
}

pub(super) fn bound_to(proposer: &str) -> String {
    format!(
        "founding: this node has confirmed the proposal of {proposer} and waits for it to found the cluster"
    )
}

pub(super) fn no_cluster(seeds: &[SocketAddr]) -> String {
    if seeds.is_empty() {
        return "a cluster: the names of its seeds have no address yet".to_owned();
    }
    let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
    format!("a cluster: none of the seeds ({}) belongs to one yet", seeds.join(", "))
}

pub(super) fn missing_entries(known: usize, founders: usize) -> String {
    format!("the entries of all founders: {known} of {founders} are here")
}
