//! Checks that the nodes named in a write response have the write on disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Dot, VersionVector};
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::insert::{Insert, Inserted, Insertion};

use super::{ObservedHost, Observer};
use crate::host;
use crate::invariants::honest_answers::{self, Named};

impl ObservedHost {
    /// Whether the machine may have acknowledged this write on a disk that is gone, or in a record that it has lost. It
    /// gets the write back from the other replicas.
    fn may_have_lost(&self, key: usize, dot: Dot) -> bool {
        self.writes_before_loss.contains(&dot) || self.has_had_a_zombie || self.corrupt_keys.contains(&key)
    }
}

impl Observer {
    /// The key of a write that some disk was asked to execute.
    pub(in super::super) fn key_of_write(&self, dot: Dot) -> Option<&Bytes> {
        self.key_names.get(*self.writes.get(&dot)?)
    }

    /// Whether all writes in `context` have been durable on a host. True after a zombie, whose disk is not observed.
    pub(crate) fn may_have_synced(&self, host: usize, key: &Bytes, context: &VersionVector) -> bool {
        let (observed, key) = (&self.hosts[host], self.keys.get(key));
        let newer =
            observed.unsynced.iter().filter(|(lsn, of, _)| *lsn <= observed.synced && Some(of) == key);
        let synced = key.and_then(|key| observed.ever_synced.get(key)).into_iter();
        let synced = synced.chain(newer.map(|(.., summary)| &summary.context));
        observed.has_had_a_zombie || context.iter().all(|dot| synced.clone().any(|held| held.covers(dot)))
    }

    /// For each key, the writes that a host held as hints, and has since delivered and removed.
    pub(in super::super) fn delivered_hints(&self, host: usize) -> BTreeMap<Bytes, VersionVector> {
        let replicas = self.hosts[host].replicas.iter().filter(|(_, replica)| !replica.delivered.is_empty());
        replicas.map(|(key, replica)| (self.key_names[*key].clone(), replica.delivered.clone())).collect()
    }

    pub(super) fn insert_requested(&mut self, host: usize, request: (SessionId, u64), insert: &Insert) {
        let observed = &mut self.hosts[host];
        insert.entries.iter().for_each(|_| observed.expected_writes.asked(insert.operation));
        observed.inserts.insert(request, insert.w.of(self.replica_count));
    }

    /// Checks that enough disks have each committed entry of a bulk insert, whose response names no nodes.
    pub(in super::super) fn inserted(
        &mut self,
        host: usize,
        request: (SessionId, u64),
        now: Moment,
        answer: &Inserted,
    ) {
        let Some(required) = self.hosts[host].inserts.remove(&request) else { return };
        for outcome in &answer.outcomes {
            let Insertion::Committed(dot) = *outcome else { continue };
            let Some(&key) = self.writes.get(&dot) else { continue };
            let may_have = |host: &&ObservedHost| {
                host.may_have_lost(key, dot)
                    || honest_answers::has(host.on_disk(key), dot, &self.key_writes[key])
            };
            let found = self.hosts.iter().filter(may_have).count();
            self.acks_checked += required as u64;
            if found < required {
                let name = self.key_writes[key].name(dot);
                let evidence = format!(
                    "it committed the insert of {name}, which is on {found} of {required} required disks"
                );
                self.report_of(Invariant::HonestAnswers, host, key, (now, now), &evidence);
            }
        }
    }

    /// Checks the hosts that a response names as having the write. `replicas` are the hosts of the key's
    /// replicas.
    pub(in super::super) fn named(
        &mut self,
        now: Moment,
        dot: Dot,
        named: impl Iterator<Item = (usize, Named)>,
        replicas: &[usize],
    ) {
        let Some(&key) = self.writes.get(&dot) else { return };
        let writes_of_key = &self.key_writes[key];
        let has_all_records = |host: usize| !self.hosts[host].may_have_lost(key, dot);
        for (host, named) in named.filter(|(host, _)| has_all_records(*host)) {
            self.acks_checked += 1;
            let held = self.hosts[host].on_disk(key);
            let is_delivered = || {
                // If the hint has been removed, invariant 10 checked the replicas at that time. Do not check
                // them again, because a ring change may since have added a replica that lacks the write.
                let replica = self.hosts[host].replicas.get(&key);
                if replica.is_some_and(|replica| replica.delivered.covers(dot)) {
                    return true;
                }
                let mut sound_replicas = replicas.iter().filter(|replica| has_all_records(**replica));
                sound_replicas
                    .all(|replica| honest_answers::has(self.hosts[*replica].on_disk(key), dot, writes_of_key))
            };
            let evidence =
                honest_answers::check((&host::name(host), named), held, dot, writes_of_key, is_delivered);
            let violation = |evidence| {
                Violation::of_key(Invariant::HonestAnswers, &self.key_names[key], (now, now), evidence)
            };
            self.violations.extend(evidence.map(violation));
        }
    }
}
