//! Checkers that inspect nodes, disks and messages. The invariants that clients can observe are checked by
//! [`starling_check::invariants`].

pub mod agreed_expiry;
pub mod bounds;
pub mod common_time;
pub mod deletions_forgotten;
pub mod determinism;
pub mod forward_loops;
pub mod hint_removal;
pub mod hints_known;
pub mod honest_answers;
pub mod honest_contexts;
pub mod incarnations;
pub mod issued_dots;
pub mod message_encoding;
pub mod one_process;
pub mod pinned_retries;
pub mod read_replies;
pub mod repair_only_adds;
pub mod requests_end;
pub mod ring_history;
pub mod views_agree;
pub mod zones_spread;
