//! The flags that allow Redis commands which are refused by default.

use starling_redis::Allowed;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct AllowArgs {
    /// Run a Redis MULTI or MSET that is too large for one transaction in several, instead of refusing it. Others can
    /// then see half of it
    #[arg(long)]
    pub(crate) allow_non_atomic: bool,
    /// Allow FLUSHALL, and FLUSHDB in database 0, without a prefix. They delete the keys of all clients
    #[arg(long)]
    pub(crate) allow_full_flush: bool,
}

impl AllowArgs {
    pub(crate) fn allowed(self) -> Allowed {
        Allowed { non_atomic: self.allow_non_atomic, full_flush: self.allow_full_flush }
    }

    /// The flags that were given.
    pub(crate) fn flags(self) -> Vec<&'static str> {
        let non_atomic = self.allow_non_atomic.then_some(Allowed::NON_ATOMIC_FLAG);
        non_atomic.into_iter().chain(self.allow_full_flush.then_some(Allowed::FULL_FLUSH_FLAG)).collect()
    }
}
