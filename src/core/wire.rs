//! The messages that nodes exchange with each other and with clients. They are plain data. The private
//! `encoding` module translates them to and from bytes, and [`frame`] delimits them on a stream.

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
mod encoding;
pub mod envelope;
pub mod explanation;
pub mod fault;
pub mod feature;
pub mod frame;
pub mod gc;
#[cfg(test)]
mod golden;
pub mod gossip;
pub mod history;
pub mod insert;
pub mod keys;
pub mod local_record;
pub mod peer;
pub mod release_info;
pub mod ring;
pub mod ring_request;
pub mod run_history;
pub mod settings;
pub mod tap;
mod write;
