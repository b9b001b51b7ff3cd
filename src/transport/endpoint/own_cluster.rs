//! Keeps a client that knows its cluster from reaching any other, for example at an address that has changed hands.
//!
//! Certificates are not enough: clusters may share a CA and a name, as all nodes of the development CA do by default. A
//! client therefore sends its cluster's id in its [greeting](super::greeting), and the node compares it with its own.

use std::sync::{Mutex, OnceLock, PoisonError};

use quinn::Connection;
use starling_core::id::ClusterId;

use super::greeting::close;
use crate::link::CloseCode;

/// The id of an endpoint's cluster, once it is known.
#[derive(Default)]
pub(super) struct OwnCluster {
    id: OnceLock<ClusterId>,
    /// The connections that were accepted before the node had a cluster, with the ids that they expect.
    unchecked: Mutex<Vec<(Connection, ClusterId)>>,
}

impl OwnCluster {
    pub(super) fn id(&self) -> Option<ClusterId> {
        self.id.get().copied()
    }

    /// Only the first call has an effect.
    pub(super) fn set(&self, id: ClusterId) {
        if self.id.get().is_none() && self.id.set(id).is_ok() {
            let unchecked =
                std::mem::take(&mut *self.unchecked.lock().unwrap_or_else(PoisonError::into_inner));
            for (connection, expected) in unchecked {
                self.admit(&connection, expected);
            }
        }
    }

    /// Closes the connection and returns false if it expects another cluster. A node that has no cluster yet may be
    /// about to rejoin the expected one, so it checks later.
    pub(super) fn admit(&self, connection: &Connection, expected: ClusterId) -> bool {
        let mut unchecked = self.unchecked.lock().unwrap_or_else(PoisonError::into_inner);
        match self.id() {
            Some(own) if own != expected => {
                let reason =
                    format!("this node belongs to another cluster: its cluster id is {own}, not {expected}");
                close(connection, CloseCode::WRONG_CLUSTER, &reason);
                return false;
            }
            Some(_) => {}
            None => {
                unchecked.retain(|(connection, _)| connection.close_reason().is_none());
                unchecked.push((connection.clone(), expected));
            }
        }
        true
    }
}
