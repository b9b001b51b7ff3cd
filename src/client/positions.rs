//! Remembers each replica's log position from its last reply to a peek, so that a consistent read can do with one pass.
//!
//! ```text
//! an earlier peek ◀── position 90
//! the read begins                        the record was the same at this instant
//! its peek        ◀── the record has not changed since 85
//! ```

use std::collections::BTreeMap;
use std::sync::Mutex;

use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::wire::direct_read::Position;

use crate::lock::lock;

/// Orders the events in one client: the number of positions that it had received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(u64);

#[derive(Default)]
pub(crate) struct Positions(Mutex<(Tick, BTreeMap<NodeId, Position>)>);

/// Positions that some replicas had reached by a tick.
#[derive(Default)]
pub(crate) struct Reached {
    pub(crate) by: Tick,
    positions: SmallVec<[(NodeId, Position); 3]>,
}

impl Positions {
    pub(crate) fn now(&self) -> Tick {
        lock(&self.0).0
    }

    pub(crate) fn record(&self, node: NodeId, position: Position) {
        let (tick, positions) = &mut *lock(&self.0);
        tick.0 += 1;
        positions.insert(node, position);
    }

    pub(crate) fn of(&self, replicas: &[NodeId]) -> Reached {
        let (by, positions) = &*lock(&self.0);
        let known = replicas.iter().filter_map(|node| Some((*node, *positions.get(node)?)));
        Reached { by: *by, positions: known.collect() }
    }
}

impl Reached {
    pub(crate) fn position_of(&self, replica: NodeId) -> Option<Position> {
        self.positions.iter().find(|(node, _)| *node == replica).map(|(_, position)| *position)
    }
}
