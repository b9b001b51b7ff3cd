//! Lists the cluster's keys in order, by merging a page from each node's key index.

use bytes::Bytes;
use starling_core::causality::KeyState;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Problem};
use starling_core::wire::keys::{
    AvailableKeys, KEY_PAGE_BYTES_MAX, KEYS_MAX, KeyPage, KeysMessage, ListKeys, ListedKeys,
};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use super::key_pages;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::quorum::{Quorum, Tally};
use crate::replication::round::{Round, Timeout};

/// A listing: a quorum read of the key index.
///
/// Keys are hashed across all slots, so the coordinator asks every node in the ring at once. The result is
/// complete when R replicas of every slot have replied. With majorities, any key that a majority holds is then on at
/// least one page. In the joint stage of a ring change, it needs R of both the old and the new replicas.
#[derive(Debug)]
pub(crate) struct Listing {
    request: RequestId,
    origin: Origin,
    ask: ListKeys,
    slots: Slots,
    deadline: Moment,
    /// Counts the pages without gaps. A replica whose page has gaps is asked again, because it may close them.
    round: Round<RingQuorum>,
    pages: Vec<(NodeId, KeyPage)>,
}

/// The slots that a listing must cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slots {
    All,
    /// Those for which enough replicas have a page, once every reachable replica has replied. The response names the rest.
    Available,
}

impl Listing {
    /// Starts a listing. If too few replicas are reachable, responds immediately and returns `None`.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        ask: ListKeys,
        slots: Slots,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Listing> {
        let ask = ListKeys { keys_max: ask.keys_max.clamp(1, KEYS_MAX), ..ask };
        let quorum = RingQuorum::new(env.node.slots.view.replica_sets(), ask.r);
        let round = Round::resending_after(env.config.resend_after, quorum, env);
        let mut listing = Listing { request, origin, ask, slots, deadline, round, pages: Vec::new() };
        if slots == Slots::All && !listing.round.is_possible(env) {
            env.answer(origin, Answer::Refused(listing.unavailable(env)));
            return None;
        }
        listing.ask_replicas(env);
        Some(listing)
    }

    /// Sends the request to every replica that has not replied yet, including this node.
    fn ask_replicas(&mut self, env: &mut ReplicationEnv<'_>) {
        let replicas = env.node.slots.view.replica_sets().replica_count();
        // Each node holds about this share of the keys. Ask for a few more to allow for uneven distribution.
        let share =
            (self.ask.keys_max as usize * env.node.slots.view.fewest_replicas()).div_ceil(replicas.max(1));
        let keys_max = self.ask.keys_max.min((share + share / 4 + 16) as u32);
        let digest = env.node.slots.view.digest();
        for replica in Vec::from_iter(self.round.quorum.unanswered()) {
            let (request, range) = (self.request, self.ask.range.clone());
            if replica == env.node.id {
                // If this node cannot reply now, the other replicas must form the quorum.
                if let Err(reason) = key_pages::read(replica, request, digest, range, keys_max, env) {
                    self.add_refusal(replica, &reason);
                }
            } else if env.node.can_reach(replica) {
                let message = KeysMessage::Ask { request, digest, range, keys_max };
                env.node.send(replica, PeerMessage::Keys(message));
            }
        }
    }

    fn add_page(&mut self, from: NodeId, page: KeyPage) {
        if self.round.quorum.unanswered().any(|replica| replica == from) {
            if page.gaps.is_empty() {
                self.round.quorum.accept(from);
            }
            self.pages.retain(|(earlier, _)| *earlier != from);
            self.pages.push((from, page));
        }
    }

    /// A replica that can read none of its slots may stay so for long, so a listing of the available slots does not wait for it.
    fn add_refusal(&mut self, from: NodeId, reason: &PeerRefusal) {
        if self.slots == Slots::Available && *reason == PeerRefusal::Rebuilding {
            self.add_page(from, KeyPage { gaps: SlotSet::all(), ..KeyPage::default() });
        }
    }

    fn answer_if_complete(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let has_gaps = self.pages.iter().any(|(_, page)| !page.gaps.is_empty());
        let is_reached =
            self.round.quorum.is_reached() || has_gaps && self.covers_every_slot(self.ask.r, env);
        planted!(ListingOfOneReplica => let is_reached = true);
        let is_awaited = |replica| {
            self.page_of(replica).is_none() && (replica == env.node.id || env.node.can_reach(replica))
        };
        let mut gaps = None;
        if !is_reached {
            if self.slots == Slots::All || self.round.quorum.unanswered().any(is_awaited) {
                return Progress::Pending;
            }
            let uncovered = gaps
                .insert(SlotSet::from_iter(Slot::all().filter(|slot| !self.covers(*slot, self.ask.r, env))));
            for (_, page) in &mut self.pages {
                page.keys.retain(|(key, _)| !uncovered.contains(Slot::of_key(key)));
            }
        }
        let quorum_of = |key: &[u8]| Quorum::of_reads(&env.node.slots.of_key(key), self.ask.r);
        let listed = merge(std::mem::take(&mut self.pages), &self.ask, quorum_of);
        let answer = match self.slots {
            Slots::All => Answer::Keys(listed),
            Slots::Available => {
                Answer::AvailableKeys(Box::new(AvailableKeys { listed, gaps: gaps.unwrap_or_default() }))
            }
        };
        env.answer(self.origin, answer);
        Progress::Done
    }

    fn page_of(&self, node: NodeId) -> Option<&KeyPage> {
        self.pages.iter().find(|(from, _)| *from == node).map(|(_, page)| page)
    }

    /// Whether the pages include `level` replicas of the slot. A page does not count for its gaps.
    fn covers(&self, slot: Slot, level: Level, env: &ReplicationEnv<'_>) -> bool {
        Quorum::over(env.node.slots.view.slot(slot).quorum_sets(), level)
            .is_possible(|replica| self.page_of(replica).is_some_and(|page| !page.gaps.contains(slot)))
    }

    /// Whether the pages include `level` replicas of every slot.
    fn covers_every_slot(&self, level: Level, env: &ReplicationEnv<'_>) -> bool {
        RingQuorum::new(env.node.slots.view.replica_sets(), level)
            .is_possible(|node| self.page_of(node).is_some())
            && self
                .pages
                .iter()
                .fold(SlotSet::new(), |gaps, (_, page)| gaps | &page.gaps)
                .iter()
                .all(|slot| self.covers(slot, level, env))
    }

    fn on_deadline(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let problem = if env.node.now.monotonic >= self.deadline {
            let silent: Vec<String> =
                self.round.quorum.unanswered().map(|node| env.node.peers.name(node)).collect();
            let message = format!(
                "timed out listing keys on {}; a node cannot list keys while it is starting or rebuilding \
                 lost data, or if it runs a version of Starling without listings{}",
                silent.join(", "),
                advice(self.covers_every_slot(Level::One, env)),
            );
            Problem::new(Code::Timeout, message)
        } else {
            match self.round.on_deadline(env) {
                Timeout::Wait => return Progress::Pending,
                _ if self.slots == Slots::Available => {
                    self.ask_replicas(env);
                    return self.answer_if_complete(env);
                }
                Timeout::Resend => {
                    self.ask_replicas(env);
                    return Progress::Pending;
                }
                Timeout::GiveUp => self.unavailable(env),
            }
        };
        env.answer(self.origin, Answer::Refused(problem));
        Progress::Done
    }

    fn unavailable(&self, env: &ReplicationEnv<'_>) -> Problem {
        let missing = self.round.quorum.unanswered().filter(|replica| !env.node.can_reach(*replica));
        let missing: Vec<String> = missing.map(|replica| env.node.peers.name(replica)).collect();
        let one_of_each = RingQuorum::new(env.node.slots.view.replica_sets(), Level::One);
        let message = format!(
            "a listing needs {} of every slot's replicas, and {} cannot be reached from {}; try again when the \
             network heals, or through a node that can reach more of them{}",
            if self.ask.r == Level::One { "one" } else { "a majority" },
            missing.join(", "),
            env.node.peers.name(env.node.id),
            advice(one_of_each.is_possible(|node| env.node.can_reach(node))),
        );
        Problem::new(Code::Unavailable, message)
    }
}

/// Suggests a lower consistency level if one replica of every slot is available.
fn advice(has_one_of_each: bool) -> &'static str {
    if has_one_of_each { "; a listing with r=one would succeed, but may be stale" } else { "" }
}

impl Operation for Listing {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match event {
            Event::KeysListed { from, page } => {
                self.add_page(from, page);
                self.answer_if_complete(env)
            }
            Event::Refused { from, reason } if self.slots == Slots::Available => {
                self.add_refusal(from, &reason);
                self.answer_if_complete(env)
            }
            // Pages from before and after the change must not count towards the same quorum.
            Event::RingChanged { fresh } => {
                self.request = fresh;
                self.round.quorum = RingQuorum::new(env.node.slots.view.replica_sets(), self.ask.r);
                self.pages.clear();
                self.ask_replicas(env);
                Progress::Renumbered
            }
            Event::MembersChanged => {
                self.round.on_members_change(env);
                Progress::Pending
            }
            Event::Deadline => self.on_deadline(env),
            // A replica that refuses is asked again later, when it may have learned the ring or finished
            // starting.
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.round.due().min(self.deadline)
    }
}

impl Tally for RingQuorum {
    fn unanswered(&self) -> impl Iterator<Item = NodeId> {
        self.unanswered()
    }

    fn is_possible(&self, can_agree: impl Fn(NodeId) -> bool) -> bool {
        self.is_possible(can_agree)
    }
}

/// Merges pages into one. The result ends where the page that ends first does. Beyond that key, the remaining
/// pages might come from too few replicas to form a quorum.
///
/// A key is undecided unless a quorum of its replicas report it. A minority may hold a register's state that is never
/// chosen (`listing_with_a_lone_vote`), or have a node time that is behind (`listing_with_ttls`).
fn merge(pages: Vec<(NodeId, KeyPage)>, ask: &ListKeys, quorum_of: impl Fn(&[u8]) -> Quorum) -> ListedKeys {
    let ends = || pages.iter().map(|(_, page)| page.through.clone());
    let mut through = ask.range.first_end(ends());
    planted!(ListingBehindAPage => through = ends().max().flatten());
    planted!(ReverseListingEndsLast => through = ends().flatten().min());
    let mut entries: Vec<(Bytes, KeyState, NodeId)> = pages
        .into_iter()
        .flat_map(|(from, page)| page.keys.into_iter().map(move |(key, state)| (key, state, from)))
        .collect();
    // The stable sort is fast on concatenated sorted runs.
    entries.sort_by(|one, other| ask.range.compare(&one.0, &other.0));
    let (mut listed, mut bytes) = (ListedKeys::default(), 0);
    for same in entries.chunk_by(|one, other| one.0 == other.0) {
        let (key, first, _) = &same[0];
        if !ask.range.reaches(through.as_ref(), key) {
            break;
        }
        let has_quorum = quorum_of(key).is_possible(|replica| same.iter().any(|(.., from)| *from == replica));
        planted!(ListingTrustsOneReport => let has_quorum = true);
        let first = if has_quorum { *first } else { KeyState::Mixed };
        let state = same.iter().fold(first, |state, (_, other, _)| state.and(*other));
        let state = if state == KeyState::Deleted && ask.includes_deleted { KeyState::Mixed } else { state };
        if state == KeyState::Deleted {
            continue;
        }
        if listed.keys.len() == ask.keys_max as usize || bytes >= KEY_PAGE_BYTES_MAX {
            through = listed.keys.last().cloned();
            break;
        }
        if state == KeyState::Mixed || state == KeyState::Unexpired && !ask.judges_expiry {
            listed.undecided.push(listed.keys.len() as u32);
        }
        bytes += key.len();
        listed.keys.push(key.clone());
    }
    listed.through = through;
    listed
}

#[cfg(test)]
mod tests;
