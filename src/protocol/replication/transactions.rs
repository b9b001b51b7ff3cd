//! A node's part in transactions, besides their [ballots](super::registers). Their client coordinates them.

pub mod holds;
pub mod settler;
