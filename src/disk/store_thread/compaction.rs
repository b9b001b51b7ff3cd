//! Compaction returns the space of overwritten and deleted records to the file system.
//!
//! [`values`] collects the garbage in the value log, and [`database`] shrinks sled's file. The store thread
//! runs one of them at a time in small steps, when the [`schedule`] says so.

pub(crate) mod database;
pub(crate) mod schedule;
pub(crate) mod values;

/// A step ends when it has moved this many bytes.
const STEP_BYTES: usize = if cfg!(test) { 16 << 10 } else { 256 << 10 };

/// The part of the store to compact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Target {
    #[default]
    ValueLog,
    Database,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The step moved this many bytes, and another step can follow.
    Continues(u64),
    /// No header refers to the chosen segments any more. They can be deleted after a checkpoint.
    Emptied,
    Finished,
    /// There is not enough free space for the live data.
    OutOfSpace,
    /// A flush has changed the database while it was being copied.
    Outdated,
    /// The copy of the database could not be written.
    Failed,
}
