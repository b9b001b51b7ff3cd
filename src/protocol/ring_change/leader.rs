//! The leader, which drives a ring change through its stages.
//!
//! Below, a slot's *new replicas* are all of its replicas after the change, including any that already store
//! it.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing, enough_replicas};
use starling_core::time::Moment;
use starling_core::wire::ring::{RingMessage, RingWait};

use super::capacity::CapacityCheck;
use super::env::LeaderEnv;
use super::guards;
use super::progress::{ProgressReport, blocking_replica, changed_sets, has_majority};

/// How often the leader polls the other nodes for their progress.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// How long a progress report, join request or operator's edit stays valid. Senders keep repeating these
/// messages for as long as they apply.
const ANSWER_VALID: Duration = Duration::from_secs(5);

/// How long the leader waits for more nodes to join. Nodes that arrive together are admitted in one change,
/// so that each record moves only once.
const NEWCOMERS_WITHIN: Duration = Duration::from_secs(2);

/// How long the preparing stage waits for unresponsive or unreachable new replicas before the change is
/// cancelled.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// How long the joint stage may [block](blocking_replica) a slot before the change is cancelled.
const BLOCKED_MAX: Duration = Duration::from_secs(3);

/// How long a report of a blocked slot stays valid. Shorter than `BLOCKED_MAX`, so that a single report cannot
/// cancel a change.
const BLOCKED_VALID: Duration = Duration::from_secs(2);

/// How long the leader waits for stragglers once a majority of every slot's new replicas has synchronised.
const STRAGGLERS_MAX: Duration = Duration::from_secs(10);

/// The backoff after a cancelled change. It doubles each time. Meanwhile the copied records are gradually removed, like
/// any records of slots that a node does not store, and the next attempt continues from what is left.
const REST_MIN: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_secs(60);

/// Starts ring changes for joining nodes and operators, and drives each change to completion.
///
/// There is no election: the member with the lowest id that is neither down nor lost leads. If two nodes both believe that
/// they lead, they waste time but do no harm, because every version is chosen by Paxos, and a progress report
/// counts only for the version that it names.
#[derive(Debug, Default)]
pub struct ChangeLeader {
    /// Each node's latest report, and when it arrived.
    answers: BTreeMap<NodeId, (Moment, ProgressReport)>,
    /// The nodes that want to join.
    newcomers: BTreeMap<NodeId, Newcomer>,
    capacity: CapacityCheck,
    /// Pending operator edits, with the time each was last requested.
    edits: Vec<(RingEdit, Moment)>,
    /// The reason why the next step has not started.
    waits_for: Option<RingWait>,
    /// The current ring version, if this node is its leader.
    leading: Option<RingVersion>,
    /// When new replicas that the change needs stopped responding.
    silent_since: Option<Moment>,
    /// When the current stage began waiting only for stragglers.
    complete_since: Option<Moment>,
    /// When the change began blocking requests.
    blocked_since: Option<Moment>,
    /// No change starts before this time.
    rest_until: Moment,
    rest: Duration,
    next_ask: Moment,
}

#[derive(Debug)]
struct Newcomer {
    first_request: Moment,
    last_request: Moment,
    disk: DiskSpace,
    unreached: Vec<NodeId>,
}

impl ChangeLeader {
    /// Records a node's progress report.
    pub fn on_progress(&mut self, now: Moment, from: NodeId, report: ProgressReport) {
        self.answers.insert(from, (now, report));
    }

    /// Records a request to join.
    pub fn on_join(&mut self, now: Moment, from: NodeId, disk: DiskSpace, unreached: Vec<NodeId>) {
        let first_request = self.newcomers.get(&from).map_or(now, |known| known.first_request);
        self.newcomers.insert(from, Newcomer { first_request, last_request: now, disk, unreached });
    }

    /// The free disk space that a newcomer needs, if it was refused for lack of it.
    #[must_use]
    pub fn space_needed_by(&self, node: NodeId) -> Option<u64> {
        self.leading.and(self.capacity.needed_by(node))
    }

    /// Records edits requested by an operator.
    pub fn on_edits(&mut self, now: Moment, edits: Vec<RingEdit>) {
        self.edits.retain(|(edit, _)| !edits.contains(edit));
        self.edits.extend(edits.into_iter().map(|edit| (edit, now)));
    }

    /// The edits that operators have requested lately.
    pub fn edits(&self) -> impl Iterator<Item = RingEdit> + '_ {
        self.edits.iter().map(|(edit, _)| edit.clone())
    }

    /// The members that pending edits force-remove (`--data-lost`).
    pub fn given_up(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.edits.iter().filter_map(|(edit, _)| edit.given_up())
    }

    /// Drops the pending edits, when an operator cancels them.
    pub fn forget_edits(&mut self) {
        self.edits.clear();
    }

    /// Clears the wait reason, because a new ring version was adopted.
    pub fn on_new_version(&mut self) {
        self.waits_for = None;
    }

    /// The reason why the next step has not started, if this node is the leader.
    #[must_use]
    pub fn waits_for(&self) -> Option<&RingWait> {
        self.waits_for.as_ref()
    }

    /// The leader: the member with the lowest id that is not down. One that is being removed as lost comes last.
    pub fn of(ring: &VersionedRing, own: NodeId, is_gone: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let up = || ring.members().ids().filter(|node| *node == own || !is_gone(*node));
        up().find(|node| !ring.is_dispensable(*node)).or_else(|| up().next())
    }

    /// When to call [`tick`](ChangeLeader::tick).
    #[must_use]
    pub fn next_deadline(&self, ring: &VersionedRing) -> Moment {
        let is_idle =
            *ring.stage() == RingStage::Stable && !self.has_work(ring) && ring.handing_over().is_empty();
        if is_idle { Moment::NEVER } else { self.next_ask }
    }

    fn has_work(&self, ring: &VersionedRing) -> bool {
        !self.newcomers.is_empty() || !self.edits.is_empty() || ring.lost_members().next().is_some()
    }

    /// Decides on the next step. Returns the version to propose, if any, and the progress requests to send.
    pub fn tick(&mut self, env: &LeaderEnv<'_>) -> (Option<VersionedRing>, Vec<(NodeId, RingMessage)>) {
        self.next_ask = env.now + ASK_EVERY;
        self.newcomers.retain(|node, newcomer| {
            env.now.since(newcomer.last_request) < ANSWER_VALID && !env.ring.concerns(*node)
        });
        self.edits.retain(|(_, last)| env.now.since(*last) < ANSWER_VALID);
        self.waits_for = None;
        if ChangeLeader::of(env.ring, env.own, env.is_gone) != Some(env.own) {
            self.leading = None;
            return (None, Vec::new());
        }
        let version = env.ring.version();
        if self.leading != Some(version) {
            self.leading = Some(version);
            self.capacity = CapacityCheck::default();
            (self.silent_since, self.complete_since, self.blocked_since) = (None, None, None);
        }
        let is_newly_given_up =
            |node: NodeId| env.ring.members().contains(node) && !env.ring.given_up().contains(&node);
        let next = match env.ring.stage() {
            RingStage::Stable => self.begin(env),
            // The current change cannot complete without the members that are now being force-removed.
            _ if self.given_up().any(is_newly_given_up) => env.ring.cancel(guards::lost_members(env.access)),
            RingStage::Preparing { .. } => self.prepare(env),
            RingStage::Joint { .. } => self.complete(env),
        };
        let all = env.ring.all_members().chain(env.ring.handing_over().iter().copied());
        let others = all.filter(|node| *node != env.own);
        (next, others.map(|node| (node, RingMessage::AskProgress { version })).collect())
    }

    /// Whether a node has finished its work for the current version; `None` without a recent report for that
    /// version.
    fn progress(&self, node: NodeId, env: &LeaderEnv<'_>) -> Option<bool> {
        let (at, ProgressReport { version, is_done, .. }) = self.answers.get(&node)?;
        planted!(ProgressOfAnyVersion => let version = &env.ring.version());
        (*version == env.ring.version() && env.now.since(*at) < ANSWER_VALID).then_some(*is_done)
    }

    fn is_done(&self, node: NodeId, env: &LeaderEnv<'_>) -> bool {
        self.progress(node, env) == Some(true)
    }

    /// An unreachable new replica that blocks a slot, as seen by this node or by one of the slot's replicas.
    fn blocked_by(&self, env: &LeaderEnv<'_>) -> Option<NodeId> {
        let recent = self.answers.values().filter(|(at, _)| env.now.since(*at) < BLOCKED_VALID);
        let mut current = recent.filter(|(_, report)| report.version == env.ring.version());
        blocking_replica(env.view, None, |node| node == env.own || (env.is_reachable)(node))
            .or_else(|| current.find_map(|(_, report)| report.blocked_by))
    }

    /// Whether a node has reported recently, for any version.
    fn has_answered(&self, node: NodeId, now: Moment) -> bool {
        self.answers.get(&node).is_some_and(|(at, ..)| now.since(*at) < ANSWER_VALID)
    }

    /// Stops tracking former members that have handed off their data, or else starts a change for pending
    /// joins and edits.
    fn begin(&mut self, env: &LeaderEnv<'_>) -> Option<VersionedRing> {
        let has_handed_over: Vec<NodeId> =
            env.ring.handing_over().iter().copied().filter(|node| self.is_done(*node, env)).collect();
        if !has_handed_over.is_empty() {
            return env.ring.release(&has_handed_over, false);
        }
        if !self.has_work(env.ring) {
            let leaving = env.ring.handing_over().first();
            self.waits_for = leaving.map(|node| self.why_not_done(*node, env, RingWait::HandingOver));
            return None;
        }
        match self.next_members(env) {
            Ok(next) => next,
            Err(wait) => {
                self.waits_for = Some(wait);
                None
            }
        }
    }

    /// The version that starts the next change, or the reason to wait.
    fn next_members(&mut self, env: &LeaderEnv<'_>) -> Result<Option<VersionedRing>, RingWait> {
        if env.now < self.rest_until && self.given_up().next().is_none() {
            return Err(RingWait::Pause { seconds: self.rest_until.since(env.now).as_secs() + 1 });
        }
        if self.newcomers.values().any(|newcomer| env.now.since(newcomer.first_request) < NEWCOMERS_WITHIN) {
            return Err(RingWait::FurtherNewcomers);
        }
        let mut present = env.ring.members().ids().filter(|node| *node != env.own);
        if let Some(node) = present.find(|node| (env.is_reachable)(*node) && !self.is_done(*node, env)) {
            return Err(RingWait::Silent(node));
        }
        let may_join = |node: &NodeId| {
            !env.ring.is_on_hold(*node) && (env.is_reachable)(*node) && (env.newcomer)(*node).is_some()
        };
        let (mut candidates, mut missing_link) = (Vec::new(), None);
        for (node, newcomer) in self.newcomers.iter().filter(|(node, _)| may_join(node)) {
            match missing_links(*node, &newcomer.unreached, env) {
                None => candidates.push((*node, newcomer.disk)),
                wait => missing_link = wait,
            }
        }
        let newcomers = self.capacity.admit(candidates.into_iter().collect(), env);
        let has_edits = !self.edits.is_empty() || env.ring.lost_members().next().is_some();
        if let Some(wait) = missing_link.filter(|_| !has_edits && newcomers.is_empty()) {
            return Err(wait);
        }
        // With two members, every write needs both to be up, which is less available than a single member.
        if self.edits.is_empty() && (env.ring.members().as_slice().len(), newcomers.len()) == (1, 1) {
            return Err(RingWait::SecondNewcomer);
        }
        let newcomers = newcomers.into_iter().map(|node| RingEdit::Add { node });
        let edits: Vec<RingEdit> = self.edits().chain(newcomers).collect();
        // An edit that has become invalid must not block the others. Drop all pending edits. Each operator's
        // command sends its edits again, and the invalid edit is rejected at that point.
        guards::next_version((env.ring, env.view.ring()), env.access, &edits, env.newcomer).map_err(|_| {
            self.edits.clear();
            RingWait::FurtherNewcomers
        })
    }

    /// Why a node is not done. `working` builds the reason for a node that is responding.
    fn why_not_done(
        &self,
        node: NodeId,
        env: &LeaderEnv<'_>,
        working: impl Fn(NodeId) -> RingWait,
    ) -> RingWait {
        if node != env.own && !(env.is_reachable)(node) {
            RingWait::Unreachable(node)
        } else if self.has_answered(node, env.now) {
            working(node)
        } else {
            RingWait::Silent(node)
        }
    }

    /// The reason why the new replicas are not ready: either an old replica that they must copy from is
    /// unreachable, or else the reason why the first unfinished new replica is not done.
    fn first_not_done(&self, env: &LeaderEnv<'_>) -> Option<RingWait> {
        let node = env.ring.next_members()?.ids().find(|node| !self.is_done(*node, env))?;
        missing_replica(env).or_else(|| Some(self.why_not_done(node, env, RingWait::Copying)))
    }

    /// Advances to the joint stage once the new replicas have copied the slots that they gain. Copying can
    /// take a long time, but requests do not depend on it. Unreachable members are not waited for, as long as
    /// the others form majorities and the joint stage would block no slot.
    fn prepare(&mut self, env: &LeaderEnv<'_>) -> Option<VersionedRing> {
        let next: Vec<NodeId> = env.ring.next_members()?.ids().collect();
        let is_copying = next.iter().any(|node| self.progress(*node, env) == Some(false));
        let blocked_by = if is_copying { None } else { self.blocked_by(env) };
        let mut copying = env.ring.joining().filter(|node| self.progress(*node, env) == Some(false));
        let missing_link =
            copying.find_map(|node| missing_links(node, &self.answers[&node].1.unreached, env));
        let is_stuck = blocked_by.is_some() || missing_link.is_some();
        self.waits_for = missing_link.or(self.first_not_done(env)).or(blocked_by.map(RingWait::Unreachable));
        let has_answered = |node| self.progress(node, env).is_some();
        let is_needed = |node| !env.ring.members().contains(node) || (env.is_reachable)(node);
        let has_all = next.iter().all(|node| has_answered(*node) || !is_needed(*node));
        if !has_all || !has_majorities(env, has_answered) || is_stuck {
            let since = *self.silent_since.get_or_insert(env.now);
            return if env.now.since(since) < SILENT_MAX { None } else { self.cancel(env) };
        }
        self.silent_since = None;
        planted!(JointBeforeCopied => let is_copying = false);
        if is_copying { None } else { env.ring.enter_joint() }
    }

    /// Completes the change once enough new replicas have synchronised. Cancels it if it blocks requests.
    fn complete(&mut self, env: &LeaderEnv<'_>) -> Option<VersionedRing> {
        if let Some(node) = self.blocked_by(env) {
            self.waits_for = Some(RingWait::Unreachable(node));
            let since = *self.blocked_since.get_or_insert(env.now);
            return if env.now.since(since) < BLOCKED_MAX { None } else { self.cancel(env) };
        }
        self.blocked_since = None;
        self.waits_for = self.first_not_done(env);
        planted!(NewReplicasUnsynchronised => return env.ring.finish());
        planted!(OneSynchronisedReplica => return super::planted::finish(env, |node| self.is_done(node, env)));
        if !has_majorities(env, |node| self.is_done(node, env)) {
            self.complete_since = None;
            return None;
        }
        let since = *self.complete_since.get_or_insert(env.now);
        let mut members = env.ring.next_members()?.ids();
        let has_all = members.all(|node| !(env.is_reachable)(node) || self.is_done(node, env));
        if !has_all && env.now.since(since) < STRAGGLERS_MAX {
            return None;
        }
        (self.rest, self.rest_until) = (Duration::ZERO, env.now);
        env.ring.finish()
    }

    fn cancel(&mut self, env: &LeaderEnv<'_>) -> Option<VersionedRing> {
        self.rest = (self.rest * 2).clamp(REST_MIN, REST_MAX);
        self.rest_until = env.now + self.rest;
        env.ring.cancel(guards::lost_members(env.access))
    }
}

/// The reason to keep a new node out of the ring, if it misses so many running members that it may be unable to copy
/// a slot. Its change would never end, and would hold up all others (`half_reachable_newcomer`).
fn missing_links(newcomer: NodeId, unreached: &[NodeId], env: &LeaderEnv<'_>) -> Option<RingWait> {
    planted!(JoinsWithoutLinks => return None);
    let replicas = env.view.ring().replicas().get().min(env.ring.members().as_slice().len());
    let is_running = |node: &NodeId| env.ring.members().contains(*node) && (env.is_reachable)(*node);
    let members = Vec::from_iter(unreached.iter().copied().filter(is_running));
    (members.len() > replicas / 2).then_some(RingWait::NoLink { newcomer, members })
}

/// Whether, in every affected slot, a majority of the new replicas satisfies `meets`.
fn has_majorities(env: &LeaderEnv<'_>, meets: impl Fn(NodeId) -> bool) -> bool {
    let nodes: BTreeMap<NodeId, bool> = env.ring.all_members().map(|node| (node, meets(node))).collect();
    changed_sets(env.view).all(|(_, new)| has_majority(new, |node| nodes[&node]))
}

/// Finds the slots that cannot be copied because too few of their old replicas are reachable, and returns the
/// unreachable replica that holds up the most of them.
fn missing_replica(env: &LeaderEnv<'_>) -> Option<RingWait> {
    let given_up = env.view.given_up();
    let is_away = |node: &NodeId| *node != env.own && !(env.is_reachable)(*node);
    let waiting = env.view.filter_by_replicas(env.view.changed_slots(), |slot| {
        let replicas = env.view.ring().replicas_of(slot);
        replicas.iter().filter(|node| !is_away(node)).count() < enough_replicas(replicas, given_up)
    });
    let missing = env.view.members().filter(|node| is_away(node) && !given_up.contains(node));
    let counts = missing.map(|node| (node, (env.view.ring().slots_of(node) & &waiting).len() as u16));
    let (node, slots) = counts.filter(|(_, slots)| *slots > 0).max_by_key(|(_, slots)| *slots)?;
    Some(RingWait::MissingReplica { node, slots })
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::ring::version::RingMembers;
    use starling_core::ring::view::RingView;

    use super::*;

    const OWN: NodeId = NodeId(1);

    /// Node 1 leads a change that adds node 6 to a ring of five.
    struct Join {
        leader: ChangeLeader,
        ring: VersionedRing,
        now: Moment,
        away: Vec<u64>,
        /// The nodes that node 2 cannot reach, although the leader can.
        cut_from_2: Vec<u64>,
        /// Likewise for the new node.
        cut_from_6: Vec<u64>,
    }

    impl Join {
        fn new(away: &[u64]) -> Join {
            let members = |count: u64| RingMembers::of_ids(1..=count);
            let ring = VersionedRing::bootstrapped(members(5)).prepare(members(6)).unwrap();
            Join {
                leader: ChangeLeader::default(),
                ring,
                now: Moment(0),
                away: away.to_vec(),
                cut_from_2: Vec::new(),
                cut_from_6: Vec::new(),
            }
        }

        /// Runs for `seconds`, with every reachable node reporting whether it has copied its slots. Returns
        /// the stage that the leader proposes, if any.
        fn run(&mut self, seconds: u64, has_copied: impl Fn(u64) -> bool) -> Option<RingStage> {
            let view = RingView::of_version(ClusterId(1), Replicas::THREE, &self.ring, |_| 0);
            for _ in 0..seconds {
                self.now = self.now + Duration::from_secs(1);
                for id in (1..=6).filter(|id| !self.away.contains(id)) {
                    let reaches = |node: NodeId| match id {
                        2 => !self.cut_from_2.contains(&node.0),
                        6 => !self.cut_from_6.contains(&node.0),
                        _ => true,
                    };
                    let report = ProgressReport::new(NodeId(id), &view, has_copied(id), reaches);
                    self.leader.on_progress(self.now, NodeId(id), report);
                }
                let is_there = |node: NodeId| !self.away.contains(&node.0);
                let env = LeaderEnv {
                    now: self.now,
                    own: OWN,
                    ring: &self.ring,
                    view: &view,
                    disk: DiskSpace::UNKNOWN,
                    access: None,
                    is_reachable: &is_there,
                    is_gone: &|node| !is_there(node),
                    newcomer: &|_| None,
                };
                if let (Some(next), _) = self.leader.tick(&env) {
                    return Some(next.stage().clone());
                }
            }
            None
        }
    }

    #[test]
    fn joint_stage_waits_until_the_newcomer_has_copied_its_slots() {
        let mut join = Join::new(&[]);
        assert_eq!(join.run(3_600, |id| id != 6), None);
        assert_eq!(join.leader.waits_for(), Some(&RingWait::Copying(NodeId(6))));
        assert!(matches!(join.run(1, |_| true), Some(RingStage::Joint { .. })));
    }

    #[test]
    fn change_is_rolled_back_if_the_new_node_cannot_copy_for_lack_of_links() {
        assert_eq!(Join { cut_from_6: vec![2], ..Join::new(&[]) }.run(60, |id| id != 6), None);
        let mut join = Join { cut_from_6: vec![2, 3], ..Join::new(&[]) };
        assert_eq!(join.run(20, |id| id != 6), None);
        let members = vec![NodeId(2), NodeId(3)];
        assert_eq!(join.leader.waits_for(), Some(&RingWait::NoLink { newcomer: NodeId(6), members }));
        assert_eq!(join.run(1, |id| id != 6), Some(RingStage::Stable));
    }

    #[test]
    fn change_proceeds_without_an_absent_member_but_not_without_the_new_node() {
        assert!(matches!(Join::new(&[4]).run(1, |_| true), Some(RingStage::Joint { .. })));
        let mut join = Join::new(&[6]);
        assert_eq!(join.run(20, |_| true), None);
        assert_eq!(join.leader.waits_for(), Some(&RingWait::Unreachable(NodeId(6))));
        assert_eq!(join.run(1, |_| true), Some(RingStage::Stable));
    }

    #[test]
    fn change_reports_the_missing_replica_that_blocks_copying() {
        let mut join = Join::new(&[4, 5]);
        assert_eq!(join.run(3, |id| id != 6), None);
        let wait = join.leader.waits_for();
        assert!(
            matches!(wait, Some(RingWait::MissingReplica { node: NodeId(4 | 5), slots: 1.. })),
            "{wait:?}"
        );
    }

    #[test]
    fn joint_stage_does_not_start_while_it_would_block_another_member() {
        let mut join = Join { cut_from_2: vec![3, 6], ..Join::new(&[]) };
        assert_eq!(join.run(60, |id| id != 6), None, "copying continues");
        assert_eq!(join.run(20, |_| true), None);
        assert!(matches!(join.leader.waits_for(), Some(RingWait::Unreachable(NodeId(3 | 6)))));
        join.cut_from_2 = vec![6];
        assert!(matches!(join.run(1, |_| true), Some(RingStage::Joint { .. })));
    }

    #[test]
    fn joint_stage_is_cancelled_only_if_another_member_stays_blocked() {
        for (away, expected) in [(vec![], Some(RingStage::Stable)), (vec![2], None)] {
            let mut join = Join { cut_from_2: vec![3, 6], ..Join::new(&[]) };
            join.ring = join.ring.enter_joint().unwrap();
            assert_eq!(join.run(1, |_| false), None);
            join.away = away;
            assert_eq!(join.run(10, |_| false), expected);
        }
    }
}
