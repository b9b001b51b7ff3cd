//! The check with which a replica notices a write that the key's kind does not allow, such as a put to a counter. The
//! coordinator would have refused that write, had it not missed the one that gave the key its kind.

use serde::{Deserialize, Serialize};

use super::{Record, Sibling, number_in};
use crate::time::WallTime;

/// Accompanies the record of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KindCheck {
    pub write: WriteKind,
    /// The start of the write's operation.
    pub started: WallTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteKind {
    Put,
    Delete,
    Increment,
    MapEdit,
}

impl KindCheck {
    /// Whether a replica that has merged the coordinator's record `sent` into `merged` may acknowledge the write.
    #[must_use]
    pub fn passes(self, sent: &Record, merged: &Record) -> bool {
        // A retry adopts its first attempt, and sends it together with what that attempt had missed. An edit is exempt,
        // because a map may have an older plain value.
        let is_missed = |sibling: &&Sibling| {
            !sent.context().covers(sibling.dot)
                || self.write != WriteKind::MapEdit && sibling.dot.at.millis() < self.started
        };
        !merged
            .unexpired_at(self.started)
            .filter(is_missed)
            .any(|sibling| self.is_refused_by(sibling, merged))
    }

    fn is_refused_by(self, sibling: &Sibling, record: &Record) -> bool {
        let (is_sum, is_entry) = (record.subtotal(sibling.dot).is_some(), record.field_of(sibling).is_some());
        let is_lasting_number = || {
            let is_number = sibling.value.as_ref().and_then(number_in).is_some();
            is_number && !is_entry && record.parts.expiry_of(sibling.dot).is_none()
        };
        match self.write {
            WriteKind::Put => is_sum || is_entry,
            WriteKind::Delete => is_sum,
            WriteKind::Increment => !is_sum && !is_lasting_number(),
            WriteKind::MapEdit => !is_entry,
        }
    }
}
