//! What clients are shown of a record.

use std::sync::Arc;

use smallvec::SmallVec;

use super::expiry::Expiry;
use super::{Record, Sibling};
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::time::WallTime;

impl Record {
    /// The record as clients are shown it at a moment in node time: what has expired is a deletion, and a counter is one
    /// number. For showing only: it must not be merged or stored. Programs of the first release can read it.
    #[must_use]
    pub fn shown_at(&self, now: WallTime) -> Record {
        if self.format() == 1 {
            return self.clone();
        }
        let mut shown = self.clone();
        let parts = Arc::make_mut(&mut shown.parts);
        parts.register = None;
        #[cfg(test)]
        if planted::is(Planted::SumsExpireWithNumbers) {
            parts.show_sum();
        }
        for Expiry { dot, at } in std::mem::take(&mut parts.expiries) {
            if at <= now
                && let Ok(place) = parts.siblings.binary_search_by_key(&dot, |sibling| sibling.dot)
            {
                parts.siblings[place].value = None;
            }
        }
        parts.show_sum();
        shown
    }

    /// The siblings with a value as clients see them: oldest dot first, equal values once.
    #[must_use]
    pub fn distinct_values(&self) -> Vec<Sibling> {
        let mut siblings: SmallVec<[&Sibling; 4]> =
            self.siblings().iter().filter(|s| s.value.is_some()).collect();
        siblings.sort_by_key(|sibling| (sibling.dot.at, sibling.dot.actor));
        let mut distinct: Vec<Sibling> = Vec::with_capacity(siblings.len());
        for sibling in siblings {
            if !distinct.iter().any(|earlier| earlier.value == sibling.value) {
                distinct.push(sibling.clone());
            }
        }
        distinct
    }
}
