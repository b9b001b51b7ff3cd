//! Watches: a stream of changes to keys, merged from the replicas' logs (change data capture).
//!
//! Without a leader, there is no single log to follow. A watch's cursor instead holds a position in every
//! member's log. The client polls any node. That node reads the logs from those positions, filters out
//! entries that only repeat old states (repairs, for example), and returns the remaining changes with a new
//! cursor. The cursor passes an entry only by reporting it, so each page continues where the last one ended. If the
//! logs do not determine a key's state, the key is *undecided*, and the client reads it from a majority. This module is the coordinator's side; the client's side is `src/client/watch.rs`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `poll` | the two rounds of requests in a poll |
//! | `history` | the replica's side |
//! | `cursor` | log positions, and detecting lost changes |
//! | `page` | how far the cursor moves in each log, and the response |
//! | `versions` | what the logs prove about the writes to a key |
//! | `states` | the successive states of a key, and whether any are missing |
//! | `registers` | which states of a register were chosen |
//! | `steady` | whether a replica's log holds votes or copies |

mod cursor;
mod history;
mod page;
mod poll;
mod registers;
mod states;
mod steady;
#[cfg(test)]
mod tests;
mod versions;

pub use history::read_history;
pub(crate) use poll::Poll;
pub use steady::SteadyPeriod;
