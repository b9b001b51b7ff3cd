//! Atomic read-modify-write. See `docs/design/atomic-updates.md`.

pub(crate) mod call;
pub(crate) mod entry;
pub(crate) mod plain_write;
pub(crate) mod queue;
mod recent;
pub(crate) mod updater;
