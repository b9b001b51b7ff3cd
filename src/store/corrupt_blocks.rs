//! Handles corrupt blocks. Only the slots that had records in such a block become suspect (they refuse reads
//! and writes until their corrupt records are dropped), and the node keeps running.

use starling_core::ring::slot::Slot;
use starling_protocol::storage::op::DiskReply;
use starling_protocol::storage::store::StoreError;

use super::{Disk, Poisoned};

impl Disk {
    /// Re-verifies the slots of newly found corrupt blocks. Once the store thread is idle, removes the blocks
    /// and starts a full verification, which rebuilds the key index.
    pub(super) fn handle_corrupt_blocks(&mut self) -> Result<(), Poisoned> {
        self.try_handle_corrupt_blocks().map_err(|StoreError(reason)| self.poison(reason))
    }

    fn try_handle_corrupt_blocks(&mut self) -> Result<(), StoreError> {
        // Verifying slots and removing blocks may both find further corrupt blocks.
        while self.engine.store().has_lost_blocks() {
            let found = self.engine.store().report_lost_blocks();
            for slots in found.iter().flatten() {
                let expected = self.engine.sums().between(*slots.start(), *slots.end());
                for (slot, _) in expected.iter() {
                    self.engine.forget_verification(slot);
                    self.suspect_slots.verify_slot(slot, &mut self.engine)?;
                }
            }
            if !found.is_empty() {
                tracing::error!(blocks = found.len(), "found corrupt blocks in the store");
                // A compaction's copy would be missing the contents of these blocks.
                self.compaction.abort(std::time::Instant::now());
            } else if self.store_busy_since.is_some() {
                break;
            } else {
                self.engine.store().remove_lost_blocks()?;
                if !self.is_closing {
                    self.scrub.restart_verification();
                }
            }
        }
        Ok(())
    }

    /// Whether the key index has every key.
    pub(super) fn is_index_complete(&self) -> bool {
        self.scrub.is_verified() && !self.engine.store().has_lost_blocks()
    }

    /// Call after the engine has executed a request. If the request hit a corrupt block, a page of keys in
    /// the reply may be incomplete, so the page is replaced by `None`. `listed` is the slot of a `List`
    /// request.
    pub(super) fn check_for_corrupt_blocks(
        &mut self,
        listed: Option<Slot>,
        reply: &mut DiskReply,
    ) -> Result<(), Poisoned> {
        self.handle_corrupt_blocks()?;
        match reply {
            DiskReply::Listed { page, .. }
                if listed.is_some_and(|slot| self.untrusted_slots().contains(&slot)) =>
            {
                *page = None
            }
            DiskReply::KeysListed { page, .. } if !self.is_index_complete() => *page = None,
            _ => {}
        }
        Ok(())
    }
}
