//! Expectations: conditions that the result of a step must meet.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::wire::client::{Health, Outcome};

use super::snapshot::Verdict;
use super::target::{ReplicaContent, ReplicaLock, ReplicaState, TargetKind};

/// One `expect` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// The line number in the script.
    pub line: usize,
    /// The source text.
    pub text: String,
    /// The kind of cluster it applies to; both if `None`.
    pub only_on: Option<TargetKind>,
    /// It holds if any of these conditions does.
    pub any_of: Vec<Condition>,
}

/// A condition on the result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The write has this outcome.
    Outcome(Outcome),
    /// The transaction's client has stopped after its step.
    Stopped,
    /// The response took at least this long.
    Waits(Duration),
    /// The read failed.
    Unavailable,
    /// The read returned exactly these values.
    Values(BTreeSet<String>),
    /// This value has the latest timestamp.
    Latest(String),
    /// The read returned a value with an expiry time.
    Expiring,
    /// There are this many siblings.
    Siblings(usize),
    /// The read found a tombstone.
    Deleted,
    /// The read found no record.
    Absent,
    /// Exactly these replicas acknowledged the write.
    Acks(BTreeSet<String>),
    /// Exactly these nodes hold hints for the write.
    Hinted(BTreeSet<String>),
    /// Exactly these replicas replied to the read.
    Replies(BTreeSet<String>),
    /// Whether all replicas hold equal records.
    ReplicasEqual(bool),
    /// The longest context on any replica has at most this many actors.
    ActorsAtMost(usize),
    /// The named replica has this content.
    Holds(String, ReplicaContent),
    /// The key is in this state on every replica that replied.
    Lock(LockState),
    /// The listing returned exactly these keys: in this order if it is a reverse listing, and otherwise in any.
    Keys(Vec<String>),
    /// The watch reports these changes, in this order.
    Changes(Vec<String>),
    /// The queried node reports this state for the named member.
    Member(String, MemberState),
}

/// The lock or decision that a transaction has left on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockState {
    Locked,
    Decision,
    /// Neither a lock nor a decision.
    Unlocked,
}

impl LockState {
    fn of(replica: &ReplicaState) -> LockState {
        match replica.lock {
            Some(ReplicaLock::Primary | ReplicaLock::Secondary(_)) => LockState::Locked,
            Some(ReplicaLock::Decision) => LockState::Decision,
            None => LockState::Unlocked,
        }
    }
}

/// The state of a member, as another node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// Its health according to gossip.
    Health(Health),
    /// Whether the reporting node can reach it now.
    Reachable(bool),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepResult {
    /// The outcome of a write.
    pub outcome: Option<Outcome>,
    /// Whether a transaction's client has stopped after its step.
    pub is_stopped: bool,
    /// How long the response took.
    pub took: Duration,
    /// Whether a request other than a write failed.
    pub unavailable: bool,
    /// The values that a read returned.
    pub values: Option<BTreeSet<String>>,
    /// The value with the latest timestamp.
    pub latest: Option<String>,
    /// Whether a read returned a value with an expiry time.
    pub expiring: bool,
    pub siblings: Option<usize>,
    /// Whether a read reported the key as deleted.
    pub deleted: bool,
    /// Whether the values are the entries of a map.
    pub is_map: bool,
    /// Whether the values belong to several keys, and have the form `key=value`.
    pub has_many_keys: bool,
    /// The replicas that acknowledged the write.
    pub acks: BTreeSet<String>,
    /// The nodes that hold a hint for the write.
    pub hinted: BTreeSet<String>,
    /// The replicas that replied to the read.
    pub replies: BTreeSet<String>,
    /// Each replica's content, or `None` if it did not reply.
    pub contents: Vec<(String, Option<ReplicaState>)>,
    /// Whether all replicas hold equal records.
    pub equal: bool,
    /// The number of actors in the longest context on any replica.
    pub actors: usize,
    /// The keys that a listing returned.
    pub keys: Option<Vec<String>>,
    pub is_reverse: bool,
    /// The changes that a watch reports: `key=value`, with `+` between concurrent values.
    pub changes: Option<Vec<String>>,
    /// Name, health and reachability of each member.
    pub members: Vec<(String, Health, bool)>,
    /// The error code, if the request failed or only partly succeeded.
    pub problem: Option<&'static str>,
}

impl StepResult {
    pub(super) fn verdict(&self) -> Verdict {
        match self.outcome {
            Some(Outcome::Unknown) => Verdict::Unknown,
            Some(Outcome::NotApplied) => Verdict::Failed,
            None if self.is_stopped => Verdict::Unknown,
            None if self.unavailable => Verdict::Failed,
            Some(Outcome::Committed) | None => Verdict::Ok,
        }
    }
}

impl Expectation {
    #[must_use]
    pub fn holds(&self, found: &StepResult) -> bool {
        self.any_of.iter().any(|condition| condition.holds(found))
    }

    /// Whether it applies to this kind of cluster.
    #[must_use]
    pub fn is_for(&self, only_on: TargetKind) -> bool {
        self.only_on.is_none_or(|meant| meant == only_on)
    }
}

impl Condition {
    fn holds(&self, found: &StepResult) -> bool {
        let values = found.values.as_ref();
        match self {
            Condition::Outcome(outcome) => found.outcome == Some(*outcome),
            Condition::Stopped => found.is_stopped,
            Condition::Waits(at_least) => found.took >= *at_least,
            Condition::Unavailable => found.unavailable,
            Condition::Values(wanted) => values == Some(wanted),
            Condition::Keys(wanted) if found.is_reverse => found.keys.as_ref() == Some(wanted),
            Condition::Keys(wanted) => {
                found.keys.as_ref().map(BTreeSet::from_iter) == Some(wanted.iter().collect())
            }
            Condition::Changes(wanted) => found.changes.as_ref() == Some(wanted),
            Condition::Latest(wanted) => found.latest.as_ref() == Some(wanted),
            Condition::Expiring => found.expiring,
            Condition::Siblings(wanted) => found.siblings == Some(*wanted),
            Condition::Deleted => values.is_some_and(BTreeSet::is_empty) && found.deleted,
            Condition::Absent => values.is_some_and(BTreeSet::is_empty) && !found.deleted,
            Condition::Acks(wanted) => found.acks == *wanted,
            Condition::Hinted(wanted) => found.hinted == *wanted,
            Condition::Replies(wanted) => found.replies == *wanted,
            Condition::ReplicasEqual(wanted) => {
                let all_told = found.contents.iter().all(|(_, held)| held.is_some());
                !found.contents.is_empty() && all_told && found.equal == *wanted
            }
            Condition::ActorsAtMost(most) => !found.contents.is_empty() && found.actors <= *most,
            Condition::Holds(node, wanted) => found.contents.iter().any(|(name, held)| {
                name == node && held.as_ref().is_some_and(|held| held.content == *wanted)
            }),
            Condition::Lock(wanted) => {
                let mut replies = found.contents.iter().filter_map(|(_, held)| held.as_ref()).peekable();
                replies.peek().is_some() && replies.all(|held| LockState::of(held) == *wanted)
            }
            Condition::Member(node, member_state) => {
                found.members.iter().any(|(name, health, reachable)| match member_state {
                    _ if name != node => false,
                    MemberState::Health(wanted) => health == wanted,
                    MemberState::Reachable(wanted) => reachable == wanted,
                })
            }
        }
    }

    /// The verbs whose results this condition applies to.
    pub(super) fn verbs(&self) -> &'static [&'static str] {
        match self {
            Condition::Outcome(_) => &["put", "delete", "increment", "transaction"],
            Condition::Stopped => &["transaction"],
            Condition::Waits(_) => {
                &["put", "delete", "increment", "transaction", "get", "consistent-get", "list", "watch"]
            }
            Condition::Acks(_) | Condition::Hinted(_) => &["put", "delete", "increment"],
            Condition::Siblings(_) => &["put", "get", "delete"],
            Condition::Unavailable => &["get", "consistent-get", "explain", "members", "list", "watch"],
            Condition::Values(_) => &["get", "consistent-get", "transaction"],
            Condition::Latest(_)
            | Condition::Expiring
            | Condition::Deleted
            | Condition::Absent
            | Condition::Replies(_) => &["get"],
            Condition::ReplicasEqual(_)
            | Condition::ActorsAtMost(_)
            | Condition::Holds(..)
            | Condition::Lock(_) => &["explain"],
            Condition::Member(..) => &["members"],
            Condition::Keys(_) => &["list"],
            Condition::Changes(_) => &["watch"],
        }
    }
}
