//! Deliberately wrong engine behaviour, for [planted bugs](starling_core::planted).

use starling_core::causality::KeyState;
use starling_core::planted::{self, Planted};
use starling_core::ring::slot::Slot;
use starling_core::wire::keys::KeyPage;

use super::state::Engine;
use crate::op::Stored;
use crate::store::Store;
use crate::sums::Sums;

impl<S: Store> Engine<S> {
    /// Installs wrong sums, to test the simulator's checkers.
    pub fn spoil_sums(&mut self, sums: Sums) {
        self.sums = sums;
    }

    /// Replaces the states of listed keys with those that the active bug reports.
    pub(super) fn misreport(&self, mut page: KeyPage) -> KeyPage {
        for (key, state) in &mut page.keys {
            let stored = self.current(Slot::of_key(key), key).map(|current| current.stored);
            let Ok(Stored::Present(record)) = stored else { continue };
            if planted::is(Planted::CountersUnlisted) && record.is_counter() {
                *state = KeyState::Deleted;
            } else if planted::is(Planted::ExpiredKeysListed) && record.has_expiry()
                || planted::is(Planted::DeletedRegistersListed) && record.is_register()
            {
                *state = KeyState::Values;
            }
        }
        page
    }
}
