//! The steps of a write before it is replicated, which puts, increments and map edits share.

pub(super) mod apply;
pub(super) mod catch_up;
pub(super) mod check;
pub(super) mod kinds;
