//! Boot records, which let members detect a node that restarts from a stale copy of its data directory.
//!
//! Each node remembers the latest *run* (one start of the process) of every other member, and how far that
//! run's log had advanced. At startup a node sends a *boot claim* that describes its own log. If the claim is
//! older than the boot record that a member remembers, the node is running from a stale copy.
//!
//! A run is *confirmed* once enough members have accepted its claim.
//! Only confirmed runs may acknowledge requests, so members remember only confirmed runs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::wire::boot::{BootClaim, BootRecord, LogProgress};
use starling_core::wire::run_history::{EARLIER_RUNS_MAX, RunHistory};

use super::recovered::write;
use crate::storage::op::MetaKey;

/// The boot claim of one run of this node. It is made durable together with the incarnation, before the node
/// sends anything. The second field is its [earlier runs](RunHistory::earlier).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnBootRecord(BootClaim, Vec<BootRecord>);

impl OwnBootRecord {
    /// The claim of a node that starts with an empty data directory. It needs no confirmation, because a new
    /// directory cannot be stale.
    #[must_use]
    pub fn first(incarnation: Incarnation, nonce: u64) -> OwnBootRecord {
        let position = Lsn::default();
        let now = BootRecord { directory: incarnation, incarnation, nonce, position };
        OwnBootRecord(BootClaim { now, began: position, last: None, is_confirmed: true }, Vec::new())
    }

    /// The claim of a node that restarts with a log ending at `end`. `before` is the claim stored by the
    /// previous run.
    #[must_use]
    pub fn next(
        before: Option<&OwnBootRecord>,
        incarnation: Incarnation,
        end: Lsn,
        nonce: u64,
    ) -> OwnBootRecord {
        let (directory, last) = match before {
            Some(OwnBootRecord(BootClaim { now, is_confirmed: true, .. }, _)) => {
                (now.directory, Some(BootRecord { position: end, ..*now }))
            }
            // No member relies on an unconfirmed run, so keep referring to the last confirmed run.
            Some(OwnBootRecord(BootClaim { now, is_confirmed: false, last, .. }, _)) => {
                (now.directory, *last)
            }
            // The directory predates boot records, so it ranks below every record that members remember.
            None => (Incarnation::default(), None),
        };
        let now = BootRecord { directory, incarnation, nonce, position: end };
        let mut earlier = before.map_or_else(Vec::new, |before| before.1.clone());
        earlier.extend(last.filter(|last| earlier.last() != Some(last)));
        earlier.drain(..earlier.len().saturating_sub(EARLIER_RUNS_MAX));
        OwnBootRecord(BootClaim { now, began: end, last, is_confirmed: false }, earlier)
    }

    /// A claim that was stored before data format 12, which lists no earlier runs.
    pub(super) fn without_history(claim: BootClaim) -> OwnBootRecord {
        let earlier = Vec::from_iter(claim.last);
        OwnBootRecord(claim, earlier)
    }

    /// The claim as of the start of this run.
    #[must_use]
    pub fn claim(&self) -> &BootClaim {
        &self.0
    }

    /// The metadata entry that stores the claim.
    #[must_use]
    pub fn entry(&self) -> (MetaKey, Option<Bytes>) {
        (MetaKey::OwnBootRecord, Some(write(self)))
    }
}

/// The latest boot record of every member, and this node's own claim. Log positions arrive with every
/// heartbeat and acknowledgement but are saved in the background, so a crash loses the positions received in
/// the last few seconds.
#[derive(Debug)]
pub(super) struct BootRecords {
    own: OwnBootRecord,
    /// The position of the last local log entry, durable or not. Entries that only record facts about other
    /// members are ignored.
    last_own_write: Lsn,
    others: BTreeMap<NodeId, BootRecord>,
    unsaved: BTreeSet<NodeId>,
    /// For each member, the nonce of the run whose claim was last requested, so that a burst of
    /// acknowledgements triggers only one request.
    claims_requested: BTreeMap<NodeId, u64>,
    /// Members whose last claim was rejected, because their current process runs from a stale copy.
    rejected: BTreeSet<NodeId>,
    /// The incarnation in which each member recovered from data loss, according to gossip. The gossip arrives
    /// before the member's boot claim does.
    announced_recoveries: BTreeMap<NodeId, Incarnation>,
}

impl BootRecords {
    pub(super) fn new(own: OwnBootRecord, others: BTreeMap<NodeId, BootRecord>) -> BootRecords {
        BootRecords {
            last_own_write: own.0.began,
            own,
            others,
            unsaved: BTreeSet::new(),
            claims_requested: BTreeMap::new(),
            rejected: BTreeSet::new(),
            announced_recoveries: BTreeMap::new(),
        }
    }

    /// See [`Membership::claim`](super::Membership::claim).
    pub(super) fn claim(&self) -> &BootClaim {
        &self.own.0
    }

    /// The metadata entry that marks this run as confirmed.
    pub(super) fn confirmed_entry(&self) -> (MetaKey, Option<Bytes>) {
        OwnBootRecord(BootClaim { is_confirmed: true, ..self.own.0.clone() }, self.own.1.clone()).entry()
    }

    /// See [`Membership::run_history`](super::Membership::run_history).
    pub(super) fn history(&self, peer: NodeId) -> RunHistory {
        RunHistory { earlier: self.own.1.clone(), now: self.own.0.now, remembers: self.get(peer).copied() }
    }

    /// Marks this run as confirmed. Call it once the entry from `confirmed_entry` is durable.
    pub(super) fn confirm_run(&mut self) {
        self.own.0.is_confirmed = true;
    }

    pub(super) fn on_own_write(&mut self, position: Lsn) {
        self.last_own_write = self.last_own_write.max(position);
    }

    /// Advances this node's durable position, ignoring entries that only concern other members. If those
    /// entries counted, two idle nodes would keep logging each other's positions for ever.
    pub(super) fn on_log_durable(&mut self, through: Lsn) {
        let position = &mut self.own.0.now.position;
        *position = (*position).max(through.min(self.last_own_write));
    }

    /// Checks a member's boot claim. If the claim is stale, returns the remembered record that proves it.
    ///
    /// A claim is remembered only once its run is confirmed. Until then, another member may still find that
    /// the process runs from a copy of the data directory. If this node had remembered the copy's claim, the
    /// original process, which is still running, would look stale.
    pub(super) fn on_claim(&mut self, from: NodeId, claim: &BootClaim) -> Option<BootRecord> {
        self.rejected.remove(&from);
        match self.others.get(&from) {
            Some(known) if !claim.comes_after(known) => {
                self.rejected.insert(from);
                Some(*known)
            }
            _ if !claim.is_confirmed => None,
            known => {
                let before = known.filter(|known| known.nonce == claim.now.nonce);
                let position = claim.now.position.max(before.map_or(Lsn::default(), |known| known.position));
                self.insert(from, BootRecord { position, ..claim.now });
                None
            }
        }
    }

    /// Records a member's log position. Returns false if this node has not seen the claim for that run yet.
    pub(super) fn on_progress(&mut self, from: NodeId, progress: LogProgress) -> bool {
        let LogProgress { nonce, position } = progress;
        match self.others.get(&from) {
            Some(known) if known.nonce == nonce => {
                let record = BootRecord { position: known.position.max(position), ..*known };
                self.insert(from, record);
                self.rejected.remove(&from);
                true
            }
            _ => false,
        }
    }

    /// Whether this node has found that the member runs from a stale copy. If the member has two processes,
    /// this refers to the process that last contacted this node.
    pub(super) fn is_rejected(&self, member: NodeId) -> bool {
        self.rejected.contains(&member)
    }

    /// Records gossip that a member restarted with data loss in this incarnation.
    pub(super) fn on_recovery_announced(&mut self, member: NodeId, incarnation: Incarnation) {
        self.announced_recoveries.insert(member, incarnation);
    }

    /// The latest incarnation in which a member started without its previous data, according to its boot
    /// record or to gossip.
    pub(super) fn last_recovery(&self, member: NodeId) -> Option<Incarnation> {
        let directory = self.others.get(&member).map(|record| record.directory);
        directory.max(self.announced_recoveries.get(&member).copied())
    }

    /// Whether to ask a member for its boot claim now, because it reported a log position for a run that this
    /// node has no record of. If the request is lost, the next heartbeat triggers another.
    pub(super) fn should_request_claim(&mut self, from: NodeId, nonce: u64) -> bool {
        self.claims_requested.insert(from, nonce) != Some(nonce)
    }

    /// The remembered record of a member.
    pub(super) fn get(&self, member: NodeId) -> Option<&BootRecord> {
        self.others.get(&member)
    }

    fn insert(&mut self, member: NodeId, record: BootRecord) {
        if self.others.insert(member, record) != Some(record) {
            self.unsaved.insert(member);
        }
    }

    /// Removes a member that was evicted from the member table; returns the write that deletes its record.
    pub(super) fn remove(&mut self, member: NodeId) -> Option<(MetaKey, Option<Bytes>)> {
        self.unsaved.remove(&member);
        self.claims_requested.remove(&member);
        self.rejected.remove(&member);
        self.announced_recoveries.remove(&member);
        self.others.remove(&member).map(|_| (MetaKey::BootRecord(member), None))
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Takes up to `count_max` unsaved records.
    pub(super) fn take_unsaved(&mut self, count_max: usize) -> Vec<(MetaKey, Option<Bytes>)> {
        let mut entries = Vec::new();
        while entries.len() < count_max
            && let Some(member) = self.unsaved.pop_first()
        {
            entries.push((MetaKey::BootRecord(member), self.others.get(&member).map(write)));
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: NodeId = NodeId(7);

    fn records() -> BootRecords {
        BootRecords::new(OwnBootRecord::first(Incarnation(1), 1), BTreeMap::new())
    }

    /// The claim as stored once its run is confirmed.
    fn confirmed(record: &OwnBootRecord) -> OwnBootRecord {
        OwnBootRecord(BootClaim { is_confirmed: true, ..record.0.clone() }, record.1.clone())
    }

    #[test]
    fn history_lists_the_latest_confirmed_runs() {
        let mut record = OwnBootRecord::first(Incarnation(1), 1);
        for run in 2..100 {
            let next = OwnBootRecord::next(Some(&record), Incarnation(run), Lsn(10 * run), run);
            record = if run % 2 == 1 { confirmed(&next) } else { next };
        }
        let listed = Vec::from_iter(record.1.iter().map(|run| (run.nonce, run.position.0)));
        assert_eq!(listed, Vec::from_iter((35..99).step_by(2).map(|run| (run, 10 * run + 10))));
    }

    #[test]
    fn restart_follows_earlier_boots_but_a_copy_does_not_follow_later_progress() {
        let first = OwnBootRecord::first(Incarnation(1), 11);
        let second = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(50), 22);
        assert!(second.0.comes_after(&BootRecord { position: Lsn(50), ..first.0.now }));
        // The node crashes before any member has replied, and restarts.
        let third = OwnBootRecord::next(Some(&second), Incarnation(3), Lsn(51), 33);
        assert_eq!(third.0.last, second.0.last);
        let mut records = BootRecords::new(third.clone(), BTreeMap::new());
        assert_eq!(records.confirmed_entry(), confirmed(&third).entry());
        assert!(!records.claim().is_confirmed, "the run is not confirmed until that is durable");
        records.confirm_run();
        records.on_own_write(Lsn(80));
        records.on_log_durable(Lsn(90));
        assert_eq!(records.claim().now.position, Lsn(80));
        let after = OwnBootRecord::next(Some(&confirmed(&third)), Incarnation(4), Lsn(90), 44);
        assert!(after.0.comes_after(&records.claim().now));
        // Older copies of the directory, taken before and after the run was confirmed.
        for copied in [third.clone(), confirmed(&third)] {
            let copy = OwnBootRecord::next(Some(&copied), Incarnation(4), Lsn(60), 45);
            assert!(
                !copy.0.comes_after(&records.claim().now),
                "the copy ends at 60, but position 80 was seen"
            );
        }
    }

    #[test]
    fn a_copy_that_restarts_repeatedly_never_follows_the_original() {
        let first = OwnBootRecord::first(Incarnation(1), 11);
        // The copy is taken before the restart check. The original then passes it and acknowledges
        // position 55.
        let original = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(50), 22);
        let heard = BootRecord { position: Lsn(55), ..original.0.now };
        let starts = (0..20).scan(original.clone(), |before, start| {
            *before =
                OwnBootRecord::next(Some(before), Incarnation(3 + start), Lsn(51 + 2 * start), 33 + start);
            Some(before.clone())
        });
        for copy in starts {
            assert!(!copy.0.comes_after(&heard), "{copy:?}");
        }
        let after_a_crash = OwnBootRecord::next(Some(&confirmed(&original)), Incarnation(3), Lsn(55), 99);
        assert!(after_a_crash.0.comes_after(&heard));
    }

    #[test]
    fn unconfirmed_claim_is_not_remembered() {
        let mut records = records();
        let original = confirmed(&OwnBootRecord::next(
            Some(&OwnBootRecord::first(Incarnation(1), 11)),
            Incarnation(2),
            Lsn(50),
            22,
        ));
        assert_eq!(records.on_claim(MEMBER, &original.0), None);
        let copy = OwnBootRecord::next(Some(&original), Incarnation(3), Lsn(60), 33);
        assert_eq!(records.on_claim(MEMBER, &copy.0), None);
        assert!(
            records.on_progress(MEMBER, LogProgress { nonce: 22, position: Lsn(70) }),
            "the original keeps running"
        );
        assert_eq!(records.on_claim(MEMBER, &original.0), None);
        // By the time the copy is confirmed, this node has seen a later log position from the original.
        assert!(records.on_claim(MEMBER, &confirmed(&copy).0).is_some());
    }

    #[test]
    fn a_directory_without_boot_records_ranks_below_all_remembered_records() {
        let old = OwnBootRecord::next(None, Incarnation(9), Lsn(500), 1);
        let next = OwnBootRecord::next(Some(&confirmed(&old)), Incarnation(10), Lsn(600), 2);
        assert!(next.0.comes_after(&BootRecord { position: Lsn(600), ..old.0.now }));
        let again = OwnBootRecord::next(None, Incarnation(9), Lsn(500), 3);
        assert!(!again.0.comes_after(&old.0.now), "a backup of the same directory is stale");
    }

    #[test]
    fn highest_position_is_remembered_and_unknown_boots_are_queried() {
        let mut records = records();
        let first = OwnBootRecord::first(Incarnation(1), 11);
        let at = |position| BootRecord { position: Lsn(position), ..first.0.now };
        let progress = |nonce, position| LogProgress { nonce, position: Lsn(position) };
        assert!(!records.on_progress(MEMBER, progress(11, 5)));
        assert!(
            records.should_request_claim(MEMBER, 11) && !records.should_request_claim(MEMBER, 11),
            "once"
        );
        assert_eq!(records.on_claim(MEMBER, &first.0), None);
        assert!(records.on_progress(MEMBER, progress(11, 5)) && records.on_progress(MEMBER, progress(11, 3)));
        assert_eq!(records.take_unsaved(9), [(MetaKey::BootRecord(MEMBER), Some(write(&at(5))))]);
        assert!(records.on_progress(MEMBER, progress(11, 5)) && !records.has_unsaved());
        let second = confirmed(&OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 22)).0;
        assert!(!records.on_progress(MEMBER, progress(22, 6)));
        assert_eq!(records.on_claim(MEMBER, &second), None);
        assert!(!records.on_progress(MEMBER, progress(11, 5)), "progress from the previous boot");
        let copy = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 23).0;
        assert_eq!(records.on_claim(MEMBER, &copy), Some(second.now));
        assert_eq!(records.remove(MEMBER), Some((MetaKey::BootRecord(MEMBER), None)));
        assert!(!records.has_unsaved());
    }

    /// The on-disk formats are pinned.
    #[test]
    fn the_bytes_match_the_pinned_format() {
        let first = OwnBootRecord::first(Incarnation(1), 0x11);
        let next = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 0x22);
        let hex = |bytes: Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let life = "0100000000000000020000000000000022000000000000000500000000000000";
        assert_eq!(hex(write(&next.0.now)), format!("02{life}"));
        let last = "0100000000000000010000000000000011000000000000000500000000000000";
        let claim = format!("02{life}050000000000000001{last}00");
        assert_eq!(hex(write(&next)), format!("{claim}0100000000000000{last}"));
        // Before data format 12, only the claim was stored.
        assert_eq!(hex(write(&next.0)), claim);
        let recovered = super::super::Recovered::parse(&[(MetaKey::OwnBootRecord, write(&next.0))].into());
        assert_eq!(recovered.unwrap().own_boot_record, Some(next));
    }
}
