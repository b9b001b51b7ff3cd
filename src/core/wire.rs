//! The messages that nodes exchange with each other and with clients. They are plain data that derive serde, and
//! [`frame`] delimits them on a stream.
//!
//! A frame is the bincode encoding of a [`ClientFrame`](client::ClientFrame), an [`AnswerFrame`](client::AnswerFrame)
//! or a [`PeerMessage`](peer::PeerMessage). A release speaks one version of the protocol, which
//! its ALPN names identify, so a change to any message needs new names in the next release.

pub mod access;
pub mod activity;
pub mod antientropy;
pub mod boot;
pub mod changes;
pub mod client;
pub mod client_fault;
pub mod client_frame;
pub mod count;
pub mod decisions;
pub mod digest_read;
pub mod direct_read;
pub mod explanation;
pub mod fault;
pub mod frame;
pub mod gc;
pub mod gossip;
pub mod history;
pub mod insert;
pub mod keys;
pub mod link;
pub mod local_record;
pub mod peer;
mod problem;
mod request;
pub mod ring;
pub mod ring_request;
pub mod run_history;
pub mod settings;
pub mod tap;
#[cfg(test)]
mod tests;
pub mod transaction;
mod write;
