//! Background work that brings replicas up to date, and removes records that are no longer needed.
//!
//! Each module uses only those listed after it:
//!
//! | module | job |
//! | --- | --- |
//! | [`gc`] | removes tombstones once all replicas have them |
//! | [`handover`] | hands over the records of slots that the node has lost in a ring change |
//! | [`hints`] | holds writes for unreachable replicas |
//! | [`antientropy`] | finds and repairs all other differences between two replicas |
//! | `rebuild` | copies whole slots, after data loss or in a ring change |
//! | [`comparison`] | the hash trees, listings and requests that anti-entropy and rebuilds share |
//! | [`budget`] | limits the rate of all of these |

pub mod antientropy;
pub mod budget;
pub mod comparison;
pub mod gc;
pub mod handover;
pub mod hints;
mod rebuild;
