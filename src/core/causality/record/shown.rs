//! The client's view of a record.

use std::collections::BTreeSet;
use std::sync::Arc;

use smallvec::SmallVec;

use super::expiry::Expiry;
use super::{Record, Sibling};
use crate::time::WallTime;

impl Record {
    /// Returns the record as clients see it at node time `now`: expired values become deletions, and a
    /// counter becomes a single number. The result is for display only, and must not be merged or stored.
    #[must_use]
    pub fn shown_at(&self, now: WallTime) -> Record {
        if self.is_plain() {
            return self.clone();
        }
        let mut shown = self.clone();
        let parts = Arc::make_mut(&mut shown.parts);
        (parts.register, parts.late, parts.void_sums, parts.retained, parts.lock) = Default::default();
        planted!(SumsExpireWithNumbers => parts.show_sum());
        for Expiry { dot, at, .. } in std::mem::take(&mut parts.expiries) {
            if at <= now
                && let Ok(place) = parts.siblings.find(dot)
            {
                parts.siblings.live[place].value = None;
            }
        }
        parts.settle_fields(&[]);
        parts.show_sum();
        shown
    }

    /// Like [`shown_at`](Record::shown_at), but keeps a lock or decision, and the ballots without which it is invalid.
    #[doc(hidden)]
    #[must_use]
    pub fn explained_at(&self, now: WallTime) -> Record {
        let mut shown = self.shown_at(now);
        if self.parts.lock.is_some() {
            let parts = Arc::make_mut(&mut shown.parts);
            (parts.register, parts.lock) = (self.parts.register, self.parts.lock.clone());
        }
        shown
    }

    /// The siblings that have a value, oldest first, with duplicate values removed.
    #[must_use]
    pub fn distinct_values(&self) -> Vec<Sibling> {
        let mut siblings: SmallVec<[&Sibling; 4]> =
            self.siblings().iter().filter(|s| s.value.is_some()).collect();
        siblings.sort_by_key(|sibling| (sibling.dot.at, sibling.dot.actor));
        let (mut seen, is_alone) = (BTreeSet::new(), siblings.len() == 1);
        siblings
            .into_iter()
            .filter(|sibling| is_alone || seen.insert(self.content_of(sibling)))
            .cloned()
            .collect()
    }

    /// Siblings with equal content count as one value.
    pub(super) fn content_of<'a>(&self, sibling: &'a Sibling) -> (Option<&'a [u8]>, Option<&'a [u8]>) {
        (self.field_of(sibling), sibling.value.as_deref())
    }
}
