//! Version vectors.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::Dot;
use super::short_list::ShortList;
use crate::id::Actor;
use crate::time::Timestamp;

/// A Version Vector (*Patterns of Distributed Systems*): the highest timestamp seen from each actor, for one
/// key.
///
/// The vector *covers* a dot if its entry for the dot's actor is at least the dot's timestamp. Entries are
/// sorted by actor and never zero, so equal vectors have equal encodings. Decoding rejects any other form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Entries")]
pub struct VersionVector(Entries);

/// There is usually one entry for each replica that has coordinated a write.
type Entries = ShortList<(Actor, Timestamp), 3>;

impl VersionVector {
    /// Creates an empty vector.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The highest timestamp seen from `actor`, or zero if there is none.
    #[must_use]
    pub fn get(&self, actor: Actor) -> Timestamp {
        match self.find(actor) {
            Ok(at) => self.0[at].1,
            Err(_) => Timestamp::default(),
        }
    }

    /// Whether `dot` has been seen.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.get(dot.actor) >= dot.at
    }

    /// Extends the vector to cover `dot`, and therefore all earlier dots of the same actor.
    pub fn note(&mut self, dot: Dot) {
        if dot.at == Timestamp::default() {
            return;
        }
        match self.find(dot.actor) {
            Ok(at) => self.0[at].1 = self.0[at].1.max(dot.at),
            Err(at) => self.0.insert(at, (dot.actor, dot.at)),
        }
    }

    /// Extends the vector to cover everything that `other` covers, by taking the maximum of each entry.
    pub fn join(&mut self, other: &VersionVector) {
        // `other` usually has few new actors, or none. Building a new vector only pays off when there are
        // several.
        let unknown = other.0.iter().filter(|&&(actor, _)| self.find(actor).is_err()).count();
        if unknown <= 2 {
            other.iter().for_each(|dot| self.note(dot));
        } else {
            self.join_into_new(other, unknown);
        }
    }

    /// Implements [`join`](VersionVector::join) as a single merge pass into a new allocation.
    fn join_into_new(&mut self, other: &VersionVector, unknown: usize) {
        let mut joined = Entries::default();
        joined.reserve(self.0.len() + unknown);
        let (mut mine, mut theirs) = (self.0.iter().peekable(), other.0.iter().peekable());
        while let (Some(&&(a, a_at)), Some(&&(b, b_at))) = (mine.peek(), theirs.peek()) {
            let at = match a.cmp(&b) {
                Ordering::Less => a_at,
                Ordering::Equal => a_at.max(b_at),
                Ordering::Greater => b_at,
            };
            joined.push((a.min(b), at));
            mine.next_if(|_| a <= b);
            theirs.next_if(|_| b <= a);
        }
        joined.extend(mine.chain(theirs).copied());
        self.0 = joined;
    }

    /// Whether this vector covers everything that `other` covers.
    #[must_use]
    pub fn dominates(&self, other: &VersionVector) -> bool {
        other.0.iter().all(|&(actor, at)| self.covers(Dot { actor, at }))
    }

    /// Removes the entries of actors that are no longer needed. Only valid in a GC round.
    pub(super) fn retain(&mut self, is_needed: impl Fn(Actor) -> bool) {
        self.0.retain(|(actor, _)| is_needed(*actor));
    }

    /// The number of actors.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the vector has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the newest dot of each actor, sorted by actor.
    pub fn iter(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.iter().map(|&(actor, at)| Dot { actor, at })
    }

    fn find(&self, actor: Actor) -> Result<usize, usize> {
        self.0.binary_search_by_key(&actor, |&(a, _)| a)
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut vector = VersionVector::new();
        for dot in dots {
            vector.note(dot);
        }
        vector
    }
}

impl TryFrom<Entries> for VersionVector {
    type Error = &'static str;

    fn try_from(entries: Entries) -> Result<Self, Self::Error> {
        let sorted = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        let full = entries.iter().all(|&(_, at)| at > Timestamp::default());
        if sorted && full {
            Ok(VersionVector(entries))
        } else {
            Err("a version vector is not in canonical form")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::rng::Rng;

    fn dot(actor: u64, at: u64) -> Dot {
        Dot { actor: Actor(actor), at: Timestamp(at) }
    }

    #[test]
    fn covers_earlier_dots_of_the_same_actor_only() {
        let seen: VersionVector = [dot(1, 5), dot(2, 9), dot(1, 3)].into_iter().collect();
        assert!(seen.covers(dot(1, 5)) && seen.covers(dot(1, 1)) && seen.covers(dot(2, 9)));
        assert!(!seen.covers(dot(1, 6)) && !seen.covers(dot(3, 1)));
        assert_eq!((seen.len(), seen.get(Actor(1)), seen.get(Actor(3))), (2, Timestamp(5), Timestamp(0)));
    }

    #[test]
    fn both_join_algorithms_take_the_maximum_of_each_entry() {
        let mut rng = Rng::from_number(1);
        for _ in 0..2_000 {
            let mut draw = |most| -> VersionVector {
                (0..rng.below(most)).map(|_| dot(rng.below(9), rng.below(5))).collect()
            };
            let (a, b) = (draw(6), draw(9));
            let mut joined = a.clone();
            joined.join(&b);
            let mut anew = a.clone();
            anew.join_into_new(&b, 0);
            let expected: VersionVector = a.iter().chain(b.iter()).collect();
            assert_eq!((&joined, &anew), (&expected, &expected));
            assert!(joined.dominates(&a) && joined.dominates(&b));
            assert_eq!(a.dominates(&b), joined == a);
        }
    }

    #[test]
    fn non_canonical_bytes_do_not_decode() {
        let decodes =
            |entries: &[(u64, u64)]| codec::decode::<VersionVector>(&codec::encode(entries)).is_ok();
        assert!(decodes(&[]) && decodes(&[(1, 1), (2, 1)]));
        assert!(!decodes(&[(2, 1), (1, 1)]), "unsorted");
        assert!(!decodes(&[(1, 1), (1, 2)]), "a duplicate actor");
        assert!(!decodes(&[(1, 0)]), "an empty entry");
    }
}
