//! Ends the transactions whose clients have died.
//!
//! A node remembers each lock that it grants, or finds for any request. If the lock is still there after its *patience*,
//! the node runs the [`Settlement`] that the client would have run. That is safe at any time, so a wrong timeout costs
//! the transaction only another attempt. A waiting client could not do it: it may have no right to write, or to see the
//! primary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{LockId, LockRole, Record, Settlement, Step};
use starling_core::consensus::Ballot;
use starling_core::time::Moment;
use starling_core::wire::client::Answer;
use starling_core::wire::transaction::Stepped;

/// How long to wait before settling a lock again, if it is still there.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The most releases that a node has in flight.
const IN_FLIGHT_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Settler {
    sightings: BTreeMap<Bytes, Sighting>,
    due: BTreeSet<(Moment, Bytes)>,
    /// By primary.
    settlements: BTreeMap<LockId, Settlement>,
    /// The primary and the lock of each release, by request number.
    in_flight: BTreeMap<u64, (LockId, LockId)>,
    last_request: u64,
    /// The transactions in whose primary this node has found no decision.
    pub aborts: u64,
}

/// The newest lock that this node has seen on a key.
#[derive(Debug)]
struct Sighting {
    lock: LockId,
    primary: LockId,
    /// The ballot of the newest state that had the lock.
    seen_in: Option<Ballot>,
    due: Moment,
}

impl Settler {
    /// Notes the lock in a state that a request has found. The state need not be chosen.
    pub fn observe(&mut self, key: &Bytes, record: &Record, now: Moment) {
        self.forget_if_gone(key, record);
        let Some(lock) = record.lock().filter(|_| !self.sightings.contains_key(key)) else { return };
        // A copy, because the original may keep a larger buffer alive.
        let id = LockId { key: Bytes::copy_from_slice(key), dot: lock.dot };
        let primary =
            if let LockRole::Secondary { primary, .. } = &lock.role { primary.clone() } else { id.clone() };
        let due = now + lock.patience;
        self.due.insert((due, id.key.clone()));
        self.sightings
            .insert(id.key.clone(), Sighting { lock: id, primary, seen_in: record.accepted(), due });
    }

    /// Forgets the key's lock if this is a later state without it. Should that state not be chosen, the next request, or
    /// tombstone GC's scan, finds the lock again.
    pub fn forget_if_gone(&mut self, key: &Bytes, record: &Record) {
        let Some(sighting) = self.sightings.get_mut(key).filter(|seen| seen.seen_in < record.accepted())
        else {
            return;
        };
        if record.lock().is_some_and(|lock| lock.dot == sighting.lock.dot) {
            sighting.seen_in = record.accepted();
        } else {
            self.forget(key);
        }
    }

    fn forget(&mut self, key: &Bytes) {
        if let Some(Sighting { due, lock, .. }) = self.sightings.remove(key) {
            self.due.remove(&(due, lock.key));
        }
    }

    /// The next release to send: its request number, key and step. Pass the response to [`on_answer`](Settler::on_answer).
    pub fn next_release(&mut self, now: Moment) -> Option<(u64, Bytes, Step)> {
        self.start_due_settlements(now);
        while self.in_flight.len() < IN_FLIGHT_MAX {
            let (primary, release) = self.settlements.iter_mut().find_map(|(primary, settlement)| {
                let release = settlement.next_release();
                (release.is_some() || !settlement.is_waiting()).then(|| (primary.clone(), release))
            })?;
            let Some((lock, apply)) = release else {
                self.settlements.remove(&primary);
                continue;
            };
            self.last_request += 1;
            self.in_flight.insert(self.last_request, (primary, lock.clone()));
            return Some((self.last_request, lock.key, Step::Release { dot: lock.dot, apply }));
        }
        None
    }

    fn start_due_settlements(&mut self, now: Moment) {
        while self.due() <= now
            && let Some((_, key)) = self.due.pop_first()
            && let Some(Sighting { lock, primary, due, .. }) = self.sightings.get_mut(&key)
        {
            let settlement =
                self.settlements.entry(primary.clone()).or_insert_with(|| Settlement::new(primary.clone()));
            if lock != primary {
                planted!(SecondariesDiscardedFirst if !settlement.is_waiting() => settlement.conclude(None));
                settlement.add(lock.clone());
            }
            *due = now + RETRY_AFTER;
            self.due.insert((*due, key));
        }
    }

    pub fn on_answer(&mut self, request: u64, answer: Answer) {
        let Some((primary, lock)) = self.in_flight.remove(&request) else { return };
        let Some(settlement) = self.settlements.get_mut(&primary) else { return };
        let Answer::Stepped(Stepped::Released { decision }) = answer else { return settlement.on_failed() };
        self.aborts += u64::from(settlement.is_asking() && decision.is_none());
        settlement.on_released(decision.as_deref());
        if decision.is_none() && self.sightings.get(&lock.key).is_some_and(|sighting| sighting.lock == lock) {
            self.forget(&lock.key);
        }
    }

    /// When the patience for the next lock ends.
    #[must_use]
    pub fn due(&self) -> Moment {
        self.due.first().map_or(Moment::NEVER, |(due, _)| *due)
    }
}
