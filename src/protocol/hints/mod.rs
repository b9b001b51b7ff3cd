//! Hinted handoff (the Dynamo paper, section 4.6).
//!
//! When a replica is unreachable, the coordinator sends the write to a node that is not a replica of the key.
//! That node, the *hint holder*, stores the record as a *hint* and replays it to the replicas when it can
//! reach them. In a *sloppy* write, the hint also counts towards W. Otherwise it only helps the replica catch
//! up sooner than anti-entropy would.
//!
//! ```text
//!  coordinator                                  hint holder                        replicas of the slot
//!    FallbackNodes ──Hint───────▶ HintStore ──▶ local disk
//!                  ◀──Hinted─────                  replay ──Replicate────────▶
//!                                                         ◀──Stored───────────
//!    HintHolders   ──AskHints───▶
//!                  ◀──NoHints────  once all replicas have the record and the hint is removed
//! ```
//!
//! An old hint could resurrect a deleted value, so coordinators keep a list of [`holders`], and tombstone GC
//! waits until a slot has none. The same machinery hands over the records that a node has left after a ring
//! change; see [`scan`] and [`comparison`].

pub mod comparison;
pub mod env;
pub mod fallback;
pub mod holders;
pub mod replay;
pub mod scan;
pub mod store;
