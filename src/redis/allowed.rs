//! Commands that are refused by default, because they cannot have the effect that a Redis client expects.

use crate::commands::Unsupported;
use crate::error::{Error, Result};

/// Which of those commands a gateway runs nevertheless.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// A `MULTI` or `MSET` that is too large for one transaction runs as several.
    pub non_atomic: bool,
    /// A flush may delete all keys of the cluster.
    pub full_flush: bool,
}

impl Allowed {
    pub const NON_ATOMIC_FLAG: &str = "--allow-non-atomic";
    pub const FULL_FLUSH_FLAG: &str = "--allow-full-flush";

    /// Call this before a write is split, because it was refused as `too_much` for one transaction.
    pub(crate) fn check_non_atomic(self, code: &str, too_much: &Error) -> Result<()> {
        if self.non_atomic {
            return Ok(());
        }
        Unsupported::NonAtomic.report(if code == "EXECABORT" { "exec" } else { "mset" });
        let message = format!(
            "{}. Split it, or let the gateway do so: start the gateway, lab or node with {}",
            too_much.message(),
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
