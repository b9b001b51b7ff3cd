//! The client's side of a watch, shared by the client library and the simulator's clients.
//!
//! | file | purpose |
//! | --- | --- |
//! | `state` | what to request next, and when a checkpoint is safe |
//! | `filter` | causal ordering and deduplication |
//! | `expiries` | expiry timers |

mod expiries;
mod filter;
mod state;
#[cfg(test)]
mod tests;

pub use state::WatchState;
