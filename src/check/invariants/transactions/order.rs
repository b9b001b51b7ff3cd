//! Searches for a strict serial order, without visiting any state twice (Wing and Gong, 1993; Lowe, 2017).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::wire::client::Outcome;

use super::{Writers, describe, show};
use crate::history::History;
use crate::history::transactions::{Transaction, Values};
use crate::invariants::expiry::{CLOCKS_WITHIN, must_have_expired};
use crate::invariants::{Invariant, Violation};

/// The start of a serial order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Prefix<'a> {
    is_placed: Vec<bool>,
    /// The index of each key's last writer.
    writers: BTreeMap<&'a Bytes, usize>,
}

/// If there is no order, reports where the longest attempt got stuck. The order must have every transaction that is
/// `in_effect`, and may have other unknown ones.
pub(super) fn search<'a>(
    history: &History,
    transactions: &'a [Transaction],
    in_effect: &[bool],
    writers: &Writers<'a>,
) -> Option<Violation> {
    let candidates = candidates(transactions, in_effect, writers);
    let start = Prefix { is_placed: vec![false; transactions.len()], writers: BTreeMap::new() };
    let (mut visited, mut open) = (BTreeSet::new(), vec![start.clone()]);
    let mut longest = (usize::MAX, 0, start);
    while let Some(prefix) = open.pop() {
        if !visited.insert(prefix.clone()) {
            continue;
        }
        let left = || candidates.iter().copied().filter(|index| !prefix.is_placed[*index]);
        let owed = || left().filter(|index| in_effect[*index]);
        let is_committed = |index: &usize| transactions[*index].outcome == Outcome::Committed;
        let most_urgent = owed().min_by_key(|index| (!is_committed(index), transactions[*index].ended))?;
        if owed().count() < longest.0 {
            longest = (owed().count(), most_urgent, prefix.clone());
        }
        let mut next = Vec::from_iter(left().filter(|index| {
            let transaction = &transactions[*index];
            (!is_committed(&most_urgent) || transaction.started <= transactions[most_urgent].ended)
                && prefix.fits(history, transactions, transaction)
                && !prefix.splits_backup(transactions, transaction)
        }));
        // Delaying a read that fits cannot help, unless it is part of a backup.
        let is_whole_read = |one: &Transaction| one.writes.is_empty() && one.backup.is_none();
        if let Some(read) = next.iter().copied().find(|index| is_whole_read(&transactions[*index])) {
            next = vec![read];
        }
        next.sort_by_key(|index| in_effect[*index]);
        open.extend(next.into_iter().map(|index| prefix.then(index, &transactions[index])));
    }
    let (_, stuck, prefix) = longest;
    let stuck = &transactions[stuck];
    let state =
        prefix.writers.iter().map(|(key, at)| ((*key).clone(), transactions[*at].writes[*key].clone()));
    let state = Values::from_iter(state);
    let differs = |key: &&Bytes| state.get(*key).cloned().flatten() != stuck.reads[*key];
    let evidence =
        format!("no serial order has a place for {}; the longest leaves {}", describe(stuck), show(&state));
    let key = stuck.reads.keys().find(differs).or(stuck.reads.keys().next()).cloned();
    Some(Violation {
        invariant: Invariant::Transactions,
        key,
        span: Some((stuck.started, stuck.ended)),
        evidence,
    })
}

/// An unknown transaction whose values nobody has read matters only if it can explain an absent key, or a value with
/// several writers.
fn candidates<'a>(transactions: &'a [Transaction], in_effect: &[bool], writers: &Writers<'a>) -> Vec<usize> {
    let may_explain = |writer: &'a Transaction| {
        let is_anonymous = |(key, value): (&'a Bytes, &'a Option<Bytes>)| {
            writer.ttl.is_some() || value.as_ref().is_none_or(|value| writers.only((key, value)).is_none())
        };
        writer.outcome == Outcome::Unknown && writer.writes.iter().any(is_anonymous)
    };
    let chosen = transactions.iter().zip(in_effect).map(|(transaction, is)| *is || may_explain(transaction));
    let chosen = writers.with_sources(transactions, chosen.collect());
    (0..chosen.len()).filter(|index| chosen[*index]).collect()
}

impl<'a> Prefix<'a> {
    /// Whether `next` has read the state that this prefix leaves. Near its expiry time, a value may be visible or gone.
    fn fits(&self, history: &History, transactions: &[Transaction], next: &Transaction) -> bool {
        next.reads.iter().all(|(key, read)| {
            let Some(writer) = self.writers.get(key).map(|index| &transactions[*index]) else {
                return read.is_none();
            };
            let span = (next.started, next.ended);
            match (read, writer.ttl) {
                (None, Some(ttl)) if next.ended + CLOCKS_WITHIN >= writer.started + ttl => true,
                (Some(_), Some(ttl)) if must_have_expired(history, key, writer.ended + ttl, span) => false,
                _ => *read == writer.writes[key],
            }
        })
    }

    /// Whether a backup would have only some of the writes of `next`.
    fn splits_backup(&self, transactions: &[Transaction], next: &Transaction) -> bool {
        let backups = |is_placed: bool| {
            let reads = transactions.iter().zip(&self.is_placed).filter(move |(_, is)| **is == is_placed);
            let is_written = |key| next.writes.contains_key(key);
            reads.filter_map(move |(read, _)| read.backup.filter(|_| read.reads.keys().any(is_written)))
        };
        next.writes.len() > 1
            && backups(true).any(|begun| backups(false).any(|unfinished| begun == unfinished))
    }

    fn then(&self, index: usize, transaction: &'a Transaction) -> Prefix<'a> {
        let mut longer = self.clone();
        longer.is_placed[index] = true;
        longer.writers.extend(transaction.writes.keys().map(|key| (key, index)));
        longer
    }
}
