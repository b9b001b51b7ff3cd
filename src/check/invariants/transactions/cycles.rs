//! Finds cycles among transactions that have taken effect. An edge leads to a transaction that every serial order must
//! have later.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::wire::client::Outcome;

use super::{Writers, describe, present};
use crate::history::transactions::Transaction;
use crate::invariants::{Invariant, Violation};

#[derive(Clone, Copy)]
struct Edge<'a> {
    from: usize,
    to: usize,
    reason: &'static str,
    key: Option<&'a Bytes>,
}

/// Reports the shortest cycle.
pub(super) fn find<'a>(
    transactions: &'a [Transaction],
    in_effect: &[bool],
    writers: &Writers<'a>,
) -> Option<Violation> {
    let nodes = || (0..transactions.len()).filter(|index| in_effect[*index]);
    let mut edges = vec![Vec::new(); transactions.len()];
    for from in nodes() {
        edges[from].extend(nodes().filter_map(|to| edge(transactions, writers, from, to)));
    }
    let cycle = nodes().filter_map(|start| shortest_cycle(&edges, start)).min_by_key(Vec::len)?;
    let members = || cycle.iter().map(|edge| &transactions[edge.from]);
    let span = (members().map(|member| member.started).min()?, members().map(|member| member.ended).max()?);
    let steps = cycle.iter().map(|edge| format!("{} {} ", describe(&transactions[edge.from]), edge.reason));
    let evidence = format!("a cycle: {}the first one", String::from_iter(steps));
    Some(Violation::of_key(Invariant::Transactions, cycle.iter().find_map(|edge| edge.key)?, span, evidence))
}

fn edge<'a>(
    transactions: &'a [Transaction],
    writers: &Writers<'a>,
    from: usize,
    to: usize,
) -> Option<Edge<'a>> {
    let (earlier, later) = (&transactions[from], &transactions[to]);
    let on_key = present(&later.reads).find_map(|(key, value)| {
        let (writer, replaces) = (writers.only((key, value))?, later.writes.contains_key(key));
        let has_read = from != to && present(&earlier.reads).any(|read| read == (key, value));
        let reason = match (writer == from, replaces) {
            (true, true) => "wrote a value that was replaced by",
            (true, false) => "wrote a value that was read by",
            (false, true) if has_read => "read a value that was replaced by",
            (false, _) => return None,
        };
        Some(Edge { from, to, reason, key: Some(key) })
    });
    // An unknown transaction may take effect after its client has given up.
    let has_ended = earlier.outcome == Outcome::Committed && earlier.ended < later.started;
    on_key.or(has_ended.then_some(Edge { from, to, reason: "ended before", key: None }))
}

/// A breadth-first search from `start` back to itself.
fn shortest_cycle<'a>(edges: &[Vec<Edge<'a>>], start: usize) -> Option<Vec<Edge<'a>>> {
    let (mut reached_by, mut open) = (vec![None; edges.len()], VecDeque::from([start]));
    while reached_by[start].is_none() {
        for edge in &edges[open.pop_front()?] {
            if reached_by[edge.to].is_none() {
                reached_by[edge.to] = Some(*edge);
                open.push_back(edge.to);
            }
        }
    }
    let previous = |edge: &Edge<'a>| reached_by[edge.from].filter(|_| edge.from != start);
    let mut cycle = Vec::from_iter(std::iter::successors(reached_by[start], previous));
    cycle.reverse();
    Some(cycle)
}
