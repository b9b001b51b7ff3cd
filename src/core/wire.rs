//! The messages that nodes exchange with each other and with clients. They are plain data that derive serde, and
//! [`frame`] delimits them on a stream.
//!
//! A frame is the bincode encoding of a [`ClientFrame`](client::ClientFrame), an [`AnswerFrame`](client::AnswerFrame)
//! or a [`PeerMessage`](peer::PeerMessage). Where speed does not matter, a variant's body is
//! [MessagePack with field names](crate::codec::named). These changes allow a rolling upgrade:
//!
//! * **A new message or variant** goes at the end of its enum. A node that cannot decode a request refuses it, and
//!   skips such a peer message; the connection stays open. Never send a new variant in response to an old request.
//! * **A new field in a named body** needs `#[serde(default)]`. Receivers ignore unknown fields.
//! * **A new field in a bincode message** goes at the very end of the frame, and takes its default if the frame ends
//!   before it. Receivers ignore trailing bytes.
//!
//! Any other change needs new ALPN names, and so an upgrade of all nodes at once.

pub mod access;
pub mod activity;
pub mod antientropy;
pub mod boot;
pub mod changes;
pub mod client;
pub mod client_fault;
pub mod client_frame;
pub mod count;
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
mod write;
