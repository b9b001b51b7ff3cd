//! Per-slot state of this node: whether a slot can serve reads and writes ([`table`]), and its tombstone GC
//! epochs ([`reap`]).

pub mod reap;
pub mod table;
