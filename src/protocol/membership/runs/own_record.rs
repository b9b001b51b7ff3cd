//! This node's boot record, and how each run derives it from that of the previous run.

use serde::{Deserialize, Serialize};
use starling_core::id::{Incarnation, Lsn};
use starling_core::wire::boot::{BootClaim, BootRecord};
use starling_core::wire::run_history::EARLIER_RUNS_MAX;
use starling_storage::op::{MetaEntry, MetaKey};

use crate::membership::format::write;

/// The boot claim of one run of this node. It is made durable together with the incarnation, before the node
/// sends anything. The second field is its
/// [earlier runs](starling_core::wire::run_history::RunHistory::earlier).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnBootRecord(pub(super) BootClaim, pub(super) Vec<BootRecord>);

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
    pub(crate) fn without_history(claim: BootClaim) -> OwnBootRecord {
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
    pub fn entry(&self) -> MetaEntry {
        (MetaKey::OwnBootRecord, Some(write(self)))
    }
}
