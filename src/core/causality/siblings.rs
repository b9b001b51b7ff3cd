//! The concurrent values of one key, and how a replica tells an overwrite from a conflict without comparing clocks.
//!
//! * A [`Dot`] is the unique id of a write. It consists of an *actor*, the id under which the coordinator writes, and
//!   a timestamp that increases with each write of that actor. `A:2` is the write of actor A at time 2.
//! * A [`VersionVector`] has the highest timestamp seen from each actor. `{A:2, B:1}` *covers* the dots `A:1`, `A:2`
//!   and `B:1`. The *join* of two vectors has the maximum of each entry.
//! * A [`SiblingSet`] has the live values, or *siblings*, each with its dot, and one version vector, the *context*,
//!   which covers every write that the set has seen. A dot that is covered but has no sibling has been overwritten.
//!
//! A get returns the siblings and the context. The client sends that context with its next [put](SiblingSet::put),
//! which replaces exactly the siblings that the client has read. Replicas send each other whole sets, and
//! [merge](SiblingSet::merge) them. For example, two clients read `milk`, and then write during a partition:
//!
//! ```text
//!                                         context      siblings
//! 1. both replicas have                   {A:1}        milk A:1
//! 2. A puts apple with {A:1}              {A:2}        apple A:2
//! 3. B puts bread with {A:1}              {A:1, B:1}   bread B:1
//! 4. the partition heals: merge 2 and 3   {A:2, B:1}   apple A:2, bread B:1    neither side had seen the other's dot
//! 5. B puts toast with {A:2, B:1}         {A:2, B:2}   toast B:2
//! 6. set 2 arrives late: merge 5 and 2    {A:2, B:2}   toast B:2               A:2 is covered, so apple stays dead
//! ```
//!
//! Dynamo gives each value a whole vector clock. Two puts with the same context through one coordinator then look as if
//! the second had seen the first. With a dot for each value, both survive. This is a *dotted version vector set*
//! (Almeida, Baquero, Gonçalves, Preguiça, Fonte: *Scalable and Accurate Causality Tracking for Eventually Consistent
//! Stores*, 2014), with two differences:
//!
//! * The counters are hybrid timestamps. They need not be contiguous, and a node need not remember the last
//!   one across a restart.
//! * A node takes a new actor every time it starts, so a restored backup can never reissue a dot.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::short_list::ShortList;
use super::{Dot, VersionVector};

/// One of a key's concurrent values: a Versioned Value (*Patterns of Distributed Systems*). A deletion is a
/// sibling without a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sibling {
    /// The write that created it.
    pub dot: Dot,
    /// The value, or `None` for a deletion.
    pub value: Option<Bytes>,
}

/// A dotted version vector set. Each [`Record`](super::Record) contains one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SiblingSet {
    /// Covers the dots of the live siblings, and of all the writes that they have replaced.
    pub(super) context: VersionVector,
    /// Sorted by dot, with no duplicates.
    pub(super) live: ShortList<Sibling, 1>,
}

impl SiblingSet {
    /// A client's write: replaces the siblings that the client has `seen` with a new one. The others are concurrent,
    /// and stay.
    pub(super) fn put(&mut self, seen: &VersionVector, new: Sibling) {
        self.live.retain(|sibling| !seen.covers(sibling.dot));
        // The client may have read a write that has yet to reach this replica. This discards that write when it arrives.
        self.context.join(seen);
        self.context.note(new.dot);
        self.insert(new);
    }

    /// Merges another replica's set into this one, and returns whether this set changed. A sibling survives if the
    /// other side holds it too or has never seen it.
    ///
    /// Merging is commutative, associative and idempotent, so replicas converge whatever the order of delivery.
    pub(super) fn merge(&mut self, other: &SiblingSet) -> bool {
        let held = self.live.len();
        self.live.retain(|sibling| !other.is_dead(sibling.dot));
        let mut changed = self.live.len() < held;
        for sibling in other.iter() {
            match self.find(sibling.dot) {
                // Dots are unique, but if one ever has two values, both replicas keep the greater and still converge.
                Ok(at) if self.live[at].value < sibling.value => {
                    self.live[at] = sibling.clone();
                    changed = true;
                }
                // A new sibling. The context changes below, which sets `changed`.
                Err(at) if !self.context.covers(sibling.dot) => self.live.insert(at, sibling.clone()),
                // This set holds the sibling already, or has seen it overwritten.
                _ => {}
            }
        }
        if !self.context.dominates(&other.context) {
            self.context.join(&other.context);
            changed = true;
        }
        changed
    }

    /// Whether merging `other` would change nothing.
    pub(super) fn includes(&self, other: &SiblingSet) -> bool {
        self.context.dominates(&other.context)
            && self.iter().all(|mine| !other.is_dead(mine.dot))
            && other.iter().all(|theirs| self.get(theirs.dot).is_none_or(|mine| mine.value >= theirs.value))
    }

    /// Whether this set has seen the write `dot`, and that write has been overwritten. A dead dot stays dead.
    pub(super) fn is_dead(&self, dot: Dot) -> bool {
        self.context.covers(dot) && !self.is_alive(dot)
    }

    pub(super) fn is_alive(&self, dot: Dot) -> bool {
        self.find(dot).is_ok()
    }

    pub(super) fn get(&self, dot: Dot) -> Option<&Sibling> {
        self.find(dot).ok().map(|at| &self.live[at])
    }

    pub(super) fn iter(&self) -> std::slice::Iter<'_, Sibling> {
        self.live.iter()
    }

    /// Adds a sibling, unless its dot is alive already. Leaves the context unchanged.
    pub(super) fn insert(&mut self, sibling: Sibling) {
        if let Err(at) = self.find(sibling.dot) {
            self.live.insert(at, sibling);
        }
    }

    /// The index of the sibling with this dot, or else the index at which it belongs.
    pub(super) fn find(&self, dot: Dot) -> Result<usize, usize> {
        self.live.binary_search_by_key(&dot, |sibling| sibling.dot)
    }
}
