//! The events of a run. They are ordered by time, with ties broken by scheduling order.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Request};
use starling_core::wire::peer::PeerMessage;

use super::duplicates;

pub(super) enum Event {
    Deliver {
        to: usize,
        boot: u64,
        from: NodeId,
        message: Box<PeerMessage>,
    },
    /// A message is delivered a second time, much later.
    LateCopy {
        to: usize,
        from: NodeId,
        message: Box<PeerMessage>,
    },
    Wake {
        host: usize,
        boot: u64,
    },
    DiskExecute {
        host: usize,
        boot: u64,
    },
    DiskSynced {
        host: usize,
        boot: u64,
    },
    /// The disk scrubs its store for corruption.
    Scrub {
        host: usize,
    },
    Asked {
        host: usize,
        boot: u64,
        client: usize,
        id: u64,
        deadline_ms: u32,
        request: Box<Request>,
    },
    Answered {
        client: usize,
        id: u64,
        answer: Box<Answer>,
    },
    ClientWake {
        client: usize,
    },
    NextFault,
    EndFault(FaultEnd),
    Start {
        host: usize,
    },
    Resume {
        host: usize,
    },
    /// A crash that follows a copy of the disk.
    PowerLoss {
        host: usize,
        boot: u64,
        down: Duration,
    },
    ScheduleStep {
        schedule: u64,
        step: usize,
    },
    StopTimeout {
        host: usize,
        boot: u64,
        down: Duration,
    },
    /// A running node may be recovered on another machine, so that its old process becomes a [zombie](super::zombies).
    ZombieStart,
    /// An event for the second process of a node.
    DuplicateProcess {
        number: u64,
        event: duplicates::DuplicateEvent,
    },
}

/// The end of a fault.
pub(super) enum FaultEnd {
    Cut(Vec<(usize, usize)>),
    Clog((usize, usize)),
    SlowDisk { host: usize, slowness: u64 },
    FullDisk { host: usize },
}

/// An event in the heap.
pub(super) struct QueuedEvent {
    pub(super) at: Moment,
    pub(super) sequence: u64,
    pub(super) event: Event,
}

impl PartialEq for QueuedEvent {
    fn eq(&self, other: &QueuedEvent) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for QueuedEvent {}

impl PartialOrd for QueuedEvent {
    fn partial_cmp(&self, other: &QueuedEvent) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for QueuedEvent {
    fn cmp(&self, other: &QueuedEvent) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}
