//! Operations on many keys.

pub mod insert;
pub mod key_pages;
pub(super) mod listing;
pub mod watch;
