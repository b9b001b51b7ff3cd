//! Invariant 37: transactions are strictly serializable, together with consistent reads and majority requests on one key.
//! A backup holds each of them wholly or not at all.
//!
//! Most writes append a unique id to a list, so a value names its writer and the value that it has replaced. The checker
//! has three steps:
//!
//! 1. Find the transactions that have taken effect: the committed ones, and the *unknown* ones whose values those have read.
//!    Any other value that they have read is *not applied*, or was applied twice.
//! 2. Look for [cycles] among their write, read and real-time edges, as Elle does (Kingsbury and Alvaro, 2020). A
//!    transaction that shows only in part is on one.
//! 3. [Search](order) for a serial order. Edges cannot express which delete or expiry an absent key is due to, nor where an
//!    overwrite belongs. The order must not have a transaction between a backup's reads of two keys that it writes.

mod cycles;
mod order;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use super::{Invariant, Violation, seconds};
use crate::history::History;
use crate::history::transactions::{KeyGroup, Transaction, Values};

/// Checks each group of keys independently.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let unserved = || {
        Violation::general(Invariant::Transactions, "transactions could not be run and read after healing")
    };
    let found = history.key_groups.iter().filter_map(|group| problem(history, group));
    found.chain(history.owes_transactions.then(unserved)).collect()
}

pub(super) fn problem(history: &History, KeyGroup { transactions }: &KeyGroup) -> Option<Violation> {
    // The run has stopped early, and the history lacks this transaction's writes.
    if transactions.iter().any(|transaction| transaction.ended == Moment::NEVER) {
        return None;
    }
    let writers = Writers::of(transactions);
    let committed = transactions.iter().map(|transaction| transaction.outcome == Outcome::Committed);
    let in_effect = writers.with_sources(transactions, committed.collect());
    let effective = || transactions.iter().zip(&in_effect).filter(|(_, is)| **is).map(|(one, _)| one);
    effective()
        .find_map(|reader| unwritten_value(reader, &writers, transactions))
        .or_else(|| cycles::find(transactions, &in_effect, &writers))
        .or_else(|| order::search(history, transactions, &in_effect, &writers))
}

/// For each value of each key, the indexes of the transactions that may have written it.
struct Writers<'a>(BTreeMap<(&'a Bytes, &'a Bytes), Vec<usize>>);

impl<'a> Writers<'a> {
    fn of(transactions: &'a [Transaction]) -> Writers<'a> {
        let mut writers: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (index, writer) in transactions.iter().enumerate() {
            for write in present(&writer.writes).filter(|_| writer.outcome != Outcome::NotApplied) {
                writers.entry(write).or_default().push(index);
            }
        }
        Writers(writers)
    }

    fn all(&self, value: (&'a Bytes, &'a Bytes)) -> &[usize] {
        self.0.get(&value).map_or(&[], Vec::as_slice)
    }

    fn only(&self, value: (&'a Bytes, &'a Bytes)) -> Option<usize> {
        if let [writer] = self.all(value) { Some(*writer) } else { None }
    }

    /// Adds the only writer of each value that a chosen transaction has read, and so on.
    fn with_sources(&self, transactions: &'a [Transaction], mut chosen: Vec<bool>) -> Vec<bool> {
        let mut open = Vec::from_iter((0..chosen.len()).filter(|index| chosen[*index]));
        while let Some(reader) = open.pop() {
            let sources = present(&transactions[reader].reads).filter_map(|read| self.only(read));
            open.extend(sources.filter(|source| !std::mem::replace(&mut chosen[*source], true)));
        }
        chosen
    }
}

/// The keys that have a value, each with that value.
fn present(values: &Values) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    values.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
}

fn unwritten_value<'a>(
    reader: &'a Transaction,
    writers: &Writers<'a>,
    transactions: &[Transaction],
) -> Option<Violation> {
    let (key, value) = present(&reader.reads).find(|read| writers.all(*read).is_empty())?;
    let source = match transactions.iter().find(|writer| present(&writer.writes).any(|w| w == (key, value))) {
        Some(writer) => format!("a transaction that was not applied: {}", describe(writer)),
        None => "no transaction's last run".to_owned(),
    };
    let evidence = format!("{} has read {value:?}, the value of {source}", describe(reader));
    Some(Violation::of_key(Invariant::Transactions, key, (reader.started, reader.ended), evidence))
}

fn describe(transaction: &Transaction) -> String {
    let Transaction { client, started, ended, outcome, reads, writes, ttl, backup, .. } = transaction;
    let kind = if backup.is_some() { "a backup by " } else { "" };
    let ttl = ttl.map_or(String::new(), |ttl| format!(" for {ttl:?}"));
    let (from, to, reads, writes) = (seconds(*started), seconds(*ended), show(reads), show(writes));
    format!("({kind}client {client}, {from} to {to}, {outcome:?}: read {reads}, wrote {writes}{ttl})")
}

fn show(values: &Values) -> String {
    let entry = |(key, value): (&Bytes, &Option<Bytes>)| {
        format!("{} = [{}]", key.escape_ascii(), value.as_deref().unwrap_or_default().escape_ascii())
    };
    format!("{{{}}}", Vec::from_iter(values.iter().map(entry)).join(", "))
}
