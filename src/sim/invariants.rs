//! Checkers that inspect nodes, disks and messages. The invariants that clients can observe are checked by
//! [`starling_check::invariants`].

pub mod bounds;
pub mod common_time;
pub(crate) mod decided_keys;
pub mod determinism;
pub(crate) mod durable_outputs;
pub(crate) mod durable_results;
pub(crate) mod fast_ballots;
pub(crate) mod first_fast_ballots;
pub mod hint_removal;
pub(crate) mod hints_known;
pub mod honest_answers;
pub mod honest_contexts;
pub mod incarnations;
pub mod issued_dots;
pub(crate) mod keyed_attempts;
pub(crate) mod lock_order;
pub mod message_encoding;
pub(crate) mod no_garbage;
pub mod one_process;
pub mod pinned_retries;
pub(crate) mod preconditions;
pub mod read_replies;
pub(crate) mod recurrence;
pub mod repair_only_adds;
pub(crate) mod replica_replies;
pub mod requests_end;
pub mod ring_history;
pub mod views_agree;
pub mod zones_spread;
