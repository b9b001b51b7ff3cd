//! Advances a cursor over the members' logs, and judges whether the polls have seen every decision.
//!
//! Before any write of a transaction is visible, a majority of its primary's replicas has logged its decision. A poll is
//! therefore *complete* if it has read, to their ends, logs that overlap every such majority.
//!
//! Unlike a watch, this never forgives a gap. A vote in the gap can become part of a majority at any later time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::view::RingView;
use starling_core::wire::client::Level;
use starling_core::wire::decisions::{Coverage, DecidedKeys, DecisionCursor, DecisionPage, LogPosition};

/// The page of each member that has replied, with the id of its data directory.
pub(super) type Pages = BTreeMap<NodeId, (Incarnation, DecisionPage)>;

/// A response takes no more pages once it has this many bytes of keys.
const KEY_BYTES_MAX: usize = 1 << 20;

/// A ring change takes three versions. After two changes, a majority may have come and gone that the cursor never listed.
const VERSIONS_APART_MAX: u64 = 5;

/// The LSN after which to read a member's log, or `None` if the log is of no use.
pub(super) fn next_after(cursor: &DecisionCursor, member: NodeId) -> Option<Lsn> {
    match cursor.logs.get(&member) {
        None | Some(LogPosition::Unread) => Some(Lsn(0)),
        Some(LogPosition::Through(_, lsn)) => Some(*lsn),
        Some(LogPosition::Broken) => None,
    }
}

/// The response to a poll from `old`. The pages come from a majority of every slot, under the ring version of `view`.
pub(super) fn advance(old: Option<&DecisionCursor>, view: &RingView, pages: &Pages) -> DecidedKeys {
    let mut logs = BTreeMap::from_iter(view.members().map(|member| (member, LogPosition::Unread)));
    logs.extend(old.iter().flat_map(|old| &old.logs));
    let (mut keys, mut bytes) = (BTreeSet::<Bytes>::new(), 0);
    let (mut at_end, mut is_behind) = (BTreeSet::new(), false);
    for (member, (directory, page)) in pages {
        let Some(log) = logs.get_mut(member) else { continue };
        let is_same_log = match *log {
            LogPosition::Unread => true,
            LogPosition::Through(known, _) => known == *directory,
            LogPosition::Broken => false,
        };
        match page.through.filter(|_| is_same_log) {
            None => *log = LogPosition::Broken,
            Some(_) if bytes >= KEY_BYTES_MAX => is_behind = true,
            Some(through) => {
                *log = LogPosition::Through(*directory, through);
                bytes += page.keys.difference(&keys).map(Bytes::len).sum::<usize>();
                keys.extend(page.keys.iter().cloned());
                is_behind |= page.has_more;
                at_end.extend((!page.has_more).then_some(*member));
            }
        }
    }
    let present = DecisionCursor {
        cluster: view.cluster(),
        ring: view.version(),
        replicas: view.fewest_replicas(),
        logs,
    };
    let mut cursor = match old {
        Some(old) => DecisionCursor { logs: present.logs.clone(), ..*old },
        None => present.clone(),
    };
    let coverage = if !covers(&cursor, view, |member| cursor.logs.get(&member) != Some(&LogPosition::Broken))
    {
        Coverage::Lost
    } else if covers(&cursor, view, |member| at_end.contains(&member)) {
        // Those members refuse older ring versions now, so former members have no more part in any majority.
        let members = BTreeSet::from_iter(view.members());
        cursor = present;
        cursor.logs.retain(|member, _| members.contains(member));
        Coverage::Complete
    } else if is_behind {
        Coverage::Behind
    } else {
        Coverage::Blocked
    };
    DecidedKeys {
        keys,
        cursor,
        coverage,
        has_transactions: pages.values().any(|(_, page)| page.has_transactions),
    }
}

/// Whether the logs for which `is_read` holds overlap every majority of every ring version from the cursor's to the view's.
fn covers(cursor: &DecisionCursor, view: &RingView, is_read: impl Fn(NodeId) -> bool) -> bool {
    let overlaps_earlier = match view.version().0.checked_sub(cursor.ring.0) {
        // The quorums of consecutive versions overlap.
        Some(0 | 1) => true,
        // The earlier placement is unknown, so the missing logs must be too few for a majority of any slot.
        Some(..=VERSIONS_APART_MAX) => {
            let missing = cursor.logs.keys().filter(|member| !is_read(**member)).count();
            missing <= cursor.replicas.min(view.fewest_replicas()) / 2
        }
        _ => false,
    };
    cursor.cluster == view.cluster()
        && overlaps_earlier
        && RingQuorum::new(view.replica_sets(), Level::Majority).is_possible(is_read)
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::ring::version::{RingMembers, VersionedRing};

    use super::*;

    /// A client's polls, of a cluster that starts with the members 1, 2 and 3.
    struct Polls {
        ring: VersionedRing,
        cursor: Option<DecisionCursor>,
    }

    fn page(keys: &[&'static str]) -> DecisionPage {
        let keys = keys.iter().copied().map(Bytes::from).collect();
        DecisionPage { keys, through: Some(Lsn(7)), has_more: false, has_transactions: true }
    }

    fn pages(members: &[u64]) -> Pages {
        members.iter().map(|member| (NodeId(*member), (Incarnation(1), page(&[])))).collect()
    }

    fn with(mut pages: Pages, member: u64, directory: u64, page: DecisionPage) -> Pages {
        pages.insert(NodeId(member), (Incarnation(directory), page));
        pages
    }

    fn gap() -> DecisionPage {
        DecisionPage { through: None, ..page(&[]) }
    }

    impl Polls {
        fn begin(replying: &[u64]) -> Polls {
            let mut polls =
                Polls { ring: VersionedRing::bootstrapped(RingMembers::of_ids(1..=3)), cursor: None };
            assert_eq!(polls.coverage(pages(replying)), Coverage::Complete);
            polls
        }

        fn poll(&mut self, pages: Pages) -> DecidedKeys {
            let view = RingView::of_version(ClusterId(1), Replicas::THREE, &self.ring, |_| 0);
            let decided = advance(self.cursor.as_ref(), &view, &pages);
            self.cursor = Some(decided.cursor.clone());
            decided
        }

        fn coverage(&mut self, pages: Pages) -> Coverage {
            self.poll(pages).coverage
        }

        fn next_after(&self, member: u64) -> Option<Lsn> {
            next_after(self.cursor.as_ref().unwrap(), NodeId(member))
        }

        /// The three versions of a change to these members.
        fn stages(&self, members: [u64; 3]) -> [VersionedRing; 3] {
            let preparing = self.ring.prepare(RingMembers::of_ids(members)).unwrap();
            let joint = preparing.enter_joint().unwrap();
            [preparing, joint.clone(), joint.finish().unwrap()]
        }

        fn change_to(&mut self, members: [u64; 3]) {
            [_, _, self.ring] = self.stages(members);
        }
    }

    #[test]
    fn poll_reports_the_keys_of_any_log_and_is_complete_at_the_ends_of_a_majority() {
        let mut polls = Polls::begin(&[1, 2, 3]);
        let decided =
            polls.poll(with(pages(&[1]), 2, 1, DecisionPage { has_more: true, ..page(&["a", "b"]) }));
        assert_eq!(decided.coverage, Coverage::Behind);
        assert_eq!(Vec::from_iter(decided.keys), ["a", "b"]);
        assert_eq!(polls.coverage(pages(&[1, 2])), Coverage::Complete);
    }

    #[test]
    fn page_that_does_not_fit_is_read_again() {
        let mut polls = Polls::begin(&[1, 2, 3]);
        let large = DecisionPage { keys: [vec![1; KEY_BYTES_MAX].into()].into(), ..page(&[]) };
        let later = DecisionPage { through: Some(Lsn(9)), ..page(&["a"]) };
        assert_eq!(polls.coverage(with(with(pages(&[]), 1, 1, large), 2, 1, later)), Coverage::Behind);
        assert_eq!(polls.next_after(2), Some(Lsn(7)));
    }

    #[test]
    fn log_with_a_gap_or_a_new_directory_never_counts_again() {
        for (directory, page) in [(1, gap()), (2, page(&[]))] {
            let mut polls = Polls::begin(&[1, 2, 3]);
            assert_eq!(polls.coverage(with(pages(&[1, 2]), 3, directory, page.clone())), Coverage::Complete);
            assert_eq!(polls.coverage(pages(&[1, 3])), Coverage::Blocked);
            assert_eq!(polls.coverage(pages(&[1, 2])), Coverage::Complete);
            assert_eq!(polls.coverage(with(pages(&[1, 3]), 2, directory, page)), Coverage::Lost);
            assert_eq!(polls.coverage(pages(&[1, 2, 3])), Coverage::Lost);
        }
    }

    #[test]
    fn log_that_missed_the_first_poll_counts_only_if_it_is_read_from_its_beginning() {
        for (page, coverage) in [(page(&[]), Coverage::Complete), (gap(), Coverage::Blocked)] {
            let mut polls = Polls::begin(&[1, 2]);
            assert_eq!(polls.next_after(3), Some(Lsn(0)));
            assert_eq!(polls.coverage(with(pages(&[1]), 3, 1, page)), coverage);
        }
    }

    #[test]
    fn polls_that_see_each_stage_follow_any_ring_change() {
        let mut polls = Polls::begin(&[1, 2, 3]);
        for (ring, replying) in polls.stages([4, 5, 6]).into_iter().zip([&[1, 2][..], &[1, 2, 4, 5], &[5, 6]])
        {
            polls.ring = ring;
            assert_eq!(polls.coverage(pages(replying)), Coverage::Complete);
        }
        assert_eq!(Vec::from_iter(polls.cursor.unwrap().logs.into_keys()), [4, 5, 6].map(NodeId));
    }

    #[test]
    fn poll_after_a_whole_ring_change_must_overlap_the_former_majorities() {
        let mut polls = Polls::begin(&[1, 2, 3]);
        polls.change_to([1, 2, 4]);
        // 2 and 3 may have chosen a decision.
        assert_eq!(polls.coverage(pages(&[1, 4])), Coverage::Blocked);
        assert_eq!(polls.coverage(pages(&[1, 2, 4])), Coverage::Complete);
        assert_eq!(polls.coverage(pages(&[1, 4])), Coverage::Complete);
    }

    #[test]
    fn cursor_is_lost_after_two_unseen_ring_changes_or_in_another_cluster() {
        let mut polls = Polls::begin(&[1, 2, 3]);
        polls.change_to([1, 4, 5]);
        polls.change_to([1, 6, 7]);
        assert_eq!(polls.coverage(pages(&[1, 2, 3, 6, 7])), Coverage::Lost);

        let mut polls = Polls::begin(&[1, 2, 3]);
        polls.cursor.as_mut().unwrap().cluster = ClusterId(2);
        assert_eq!(polls.coverage(pages(&[1, 2, 3])), Coverage::Lost);
    }
}
