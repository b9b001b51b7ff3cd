//! Commands that are refused by default, because they cannot have the effect that a Redis client expects.

use std::fmt::Display;

use crate::commands::Unsupported;
use crate::error::{Error, Result};

/// Which of those commands a gateway runs nevertheless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// A transaction, `MSET` or `RENAME` on several keys runs key by key.
    pub non_atomic: bool,
    /// A flush may delete all keys of the cluster.
    pub full_flush: bool,
}

impl Allowed {
    pub const NON_ATOMIC_FLAG: &str = "--allow-non-atomic";
    pub const FULL_FLUSH_FLAG: &str = "--allow-full-flush";

    /// Call this for a command that spans keys, and that Redis runs atomically.
    pub(crate) fn check_non_atomic(self, command: &str, code: &str, subject: impl Display) -> Result<()> {
        if self.non_atomic {
            return Ok(());
        }
        Unsupported::NonAtomic.report(command);
        let message = format!(
            "{subject} cannot be atomic across keys in Starling, so nothing was changed. To run it key by key, start \
             the gateway, lab or node with {}",
            Allowed::NON_ATOMIC_FLAG
        );
        Err(Error::new(code, message))
    }

    /// Call this for a flush that includes database 0, and that no prefix limits.
    pub(crate) fn check_full_flush(self, command: &str) -> Result<()> {
        if self.full_flush {
            return Ok(());
        }
        Unsupported::FullFlush.report(command);
        Err(Error::generic(format!(
            "'{command}' would also delete the keys of the cluster's other clients, so nothing was deleted. Use a \
             prefix, or FLUSHDB in a database other than 0. If only Redis clients use the cluster, start the gateway, \
             lab or node with {}",
            Allowed::FULL_FLUSH_FLAG
        )))
    }
}
