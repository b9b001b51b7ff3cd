//! Writes to one key. Read [`send`] first, and then [`replace`].

mod attempts;
pub(crate) mod outcome;
pub(crate) mod plan;
pub(crate) mod replace;
pub(crate) mod response;
pub(crate) mod send;
