//! Transactions across keys, which the client coordinates. Read [`attempt`] first; `docs/design/transactions.md` has the idea.

mod attempt;
mod batch;
pub(crate) mod clauses;
pub(crate) mod entries;
mod locks;
pub(crate) mod queue;
pub(crate) mod request;
