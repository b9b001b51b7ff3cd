//! Operations on many keys.

pub(super) mod decisions;
pub mod insert;
pub mod key_pages;
pub(super) mod listing;
pub mod watch;
