//! Faults that the lab injects between clients and the cluster.
//!
//! The rules live in the lab's process, so that "the next three writes" means three in the whole cluster.
//! While any rule is set, a node asks the lab what to do with each client write.

use serde::{Deserialize, Serialize};

use crate::causality::Dot;

/// The fault to inject into one client write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientFault {
    /// The write is not executed, and the client gets no reply.
    LoseRequest,
    /// The write is executed, but the client gets no reply.
    LoseReply,
    /// The write is executed at once, and its reply is held back.
    DelayReply { millis: u32 },
    /// The client of a transaction dies just before or after its commit. To imitate that, nodes refuse its further steps.
    KillTransaction { has_committed: bool },
}

/// The request about which a node asks the lab. A transaction counts as one write, at its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultQuery {
    Write,
    /// If `is_exempt`, only [`ClientFault::KillTransaction`] applies.
    Commit {
        lock: Dot,
        is_exempt: bool,
    },
    Release {
        lock: Dot,
    },
}

/// Where a node asks for the fault to inject into each client write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFaultSource {
    /// The lab's UDP port on 127.0.0.1. For each write, the node sends it a [`FaultQuery`], and receives an
    /// `Option<ClientFault>`, both encoded by [`codec::encode`](crate::codec::encode).
    pub port: u16,
    /// The name in the certificate of the lab's own clients, whose writes are left alone.
    pub exempt_client: String,
}
