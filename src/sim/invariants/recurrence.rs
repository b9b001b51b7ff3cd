//! Part of invariant 37: neither the dot of a lock nor the revision of an unwritten key comes back once it has gone.
//!
//! Clients take an equal dot or revision as proof that nothing has happened in between. A wrong proof splits a
//! transaction only in a rare race, so this checker looks at each response.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Dot, Revision, Step};
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, KeyRequest, ReadAnswer, ReadMode, Request};
use starling_core::wire::transaction::Stepped;

/// A host, a client's session on it, and the id of a request.
type Origin = (usize, SessionId, u64);

#[derive(Default)]
pub(crate) struct Recurrence {
    /// The peeks and steps without a response.
    requests: BTreeMap<Origin, Asked>,
    /// When a response first showed that each lock is gone.
    released: BTreeMap<(Bytes, Dot), Moment>,
    unwritten: BTreeMap<Bytes, Vec<Unwritten>>,
}

struct Asked {
    key: Bytes,
    arrived: Moment,
    releases: Option<Dot>,
}

/// A revision that a key had without a value or tombstone.
struct Unwritten {
    revision: Revision,
    since: Moment,
    /// When a later peek showed a write.
    until: Moment,
}

impl Recurrence {
    pub(crate) fn asked(&mut self, origin: Origin, request: &Request, arrived: Moment) {
        let (key, releases) = match request {
            Request::Key(KeyRequest::Read(read)) if read.mode == ReadMode::Peek => (&read.key, None),
            Request::Key(KeyRequest::Write(write)) if let Some(step) = write.mutation.as_step() => {
                (&write.key, if let Step::Release { dot, .. } = step { Some(*dot) } else { None })
            }
            _ => return drop(self.requests.remove(&origin)),
        };
        self.requests.insert(origin, Asked { key: key.clone(), arrived, releases });
    }

    pub(crate) fn answered(&mut self, origin: Origin, answer: &Answer, now: Moment) -> Option<Violation> {
        let Asked { key, arrived, releases } = self.requests.remove(&origin)?;
        let (gone_at, evidence) = match answer {
            Answer::Stepped(Stepped::Released { decision: None }) => {
                self.released.entry((key, releases?)).or_insert(now);
                return None;
            }
            Answer::Stepped(Stepped::Locked { dot, .. }) => {
                (*self.released.get(&(key.clone(), *dot))?, "a lock has the dot of one that was released")
            }
            Answer::Read(ReadAnswer { revision: Some(revision), .. }) => (
                self.peeked(&key, *revision, (arrived, now))?,
                "the key has the revision that it had before it was written",
            ),
            _ => return None,
        };
        (gone_at < arrived)
            .then(|| Violation::of_key(Invariant::Transactions, &key, (gone_at, now), evidence))
    }

    /// If the key was unwritten with this revision before, returns until when.
    fn peeked(
        &mut self,
        key: &Bytes,
        revision: Revision,
        (arrived, now): (Moment, Moment),
    ) -> Option<Moment> {
        let known = self.unwritten.entry(key.clone()).or_default();
        if revision.in_any_epoch() != Revision::UNWRITTEN {
            let earlier = known.iter_mut().filter(|state| state.since < arrived);
            earlier.for_each(|state| state.until = state.until.min(now));
            return None;
        }
        let until = known.iter().find(|state| state.revision == revision).map(|state| state.until);
        known.extend(until.is_none().then_some(Unwritten { revision, since: now, until: Moment::NEVER }));
        until
    }
}
