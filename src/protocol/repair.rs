//! Background work that brings replicas back in line, and removes what none of them needs any more.
//!
//! | module | job |
//! | --- | --- |
//! | [`hints`] | holds writes for unreachable replicas, and hands over records after a ring change |
//! | [`antientropy`] | finds and repairs all other differences between two replicas |
//! | `rebuild` | copies whole slots, after data loss or in a ring change |
//! | [`comparison`] | the hash trees, listings and requests that anti-entropy and rebuilds share |
//! | [`gc`] | removes tombstones once all replicas have them |
//! | [`budget`] | limits the rate of all of these |

pub mod antientropy;
pub mod budget;
pub mod comparison;
pub mod gc;
pub mod hints;
mod rebuild;
