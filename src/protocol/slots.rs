//! Per-slot state of this node: whether a slot can serve reads and writes ([`table`]), and its tombstone GC
//! epochs ([`gc`]).

pub mod gc;
pub mod table;
