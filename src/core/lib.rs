//! The types that nodes and clients share: the data model, the ring and the wire protocol.
//!
//! Everything here is deterministic and does no I/O. Start with [`causality`], which defines records and how
//! they merge. The main dependencies are:
//!
//! ```text
//! wire ─▶ {ring, causality, consensus} ─▶ {id, time, rng, codec}
//! ```
//!
//! This crate is internal to Starling. Applications depend on `starling-kv`.

#[macro_use]
mod planted_macro;

pub mod access;
pub mod causality;
pub mod clauses;
pub mod codec;
pub mod config;
pub mod consensus;
pub mod id;
pub mod latency;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod ring;
pub mod rng;
pub mod stagger;
pub mod stored_value;
pub mod time;
pub mod units;
pub mod wire;
