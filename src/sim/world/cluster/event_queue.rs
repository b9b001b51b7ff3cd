//! Virtual time, and the events of a run. Events are ordered by time, with ties broken by scheduling order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use starling_core::id::{NodeId, SessionId};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Request};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_storage::op::{DiskRequest, Ticket};

use crate::platform::Connection;

/// The current time and all future events.
#[derive(Default)]
pub(crate) struct EventQueue {
    now: Moment,
    /// The future events, by time and sequence number.
    events: BTreeMap<(Moment, u64), Event>,
    sequence: u64,
    /// The events of each paused host.
    held: BTreeMap<usize, Vec<Event>>,
}

impl EventQueue {
    pub(crate) fn now(&self) -> Moment {
        self.now
    }

    /// Queues an event for `at`, or for now if that has passed.
    pub(crate) fn push(&mut self, at: Moment, event: Event) {
        self.sequence += 1;
        self.events.insert((at.max(self.now), self.sequence), event);
    }

    pub(crate) fn push_after(&mut self, delay: Duration, event: Event) {
        self.push(self.now + delay, event);
    }

    /// Advances the time to the next event and returns it. If none is due by `deadline`, advances to the
    /// deadline instead.
    pub(crate) fn pop(&mut self, deadline: Moment) -> Option<Event> {
        let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= deadline) else {
            self.now = self.now.max(deadline);
            return None;
        };
        let ((at, _), event) = next.remove_entry();
        self.now = at;
        Some(event)
    }

    /// Holds back an event of a paused host.
    pub(crate) fn hold(&mut self, host: usize, event: Event) {
        self.held.entry(host).or_default().push(event);
    }

    /// Queues a host's held events again, in their order and before any later event. Returns their number.
    pub(crate) fn release_held(&mut self, host: usize) -> usize {
        let held = self.held.remove(&host).unwrap_or_default();
        let count = held.len();
        held.into_iter().for_each(|event| self.push(self.now, event));
        count
    }

    pub(crate) fn discard_held(&mut self, host: usize) {
        self.held.remove(&host);
    }
}

pub(crate) enum Event {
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
    /// The records that a disk request has waited for are loaded.
    DiskLoaded {
        host: usize,
        boot: u64,
        ticket: Ticket,
        request: Box<DiskRequest>,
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
    /// A client's transport acknowledges a large reply.
    Acknowledged {
        host: usize,
        session: SessionId,
        bytes: usize,
    },
    /// A node gives up on a dead client.
    SessionClosed {
        host: usize,
        session: SessionId,
    },
    Answered {
        id: u64,
        answer: Box<Answer>,
    },
    /// A client learns that its connection's process is gone.
    Reset(Arc<Connection>),
    ClientTimer,
    /// Checks whether the nodes have followed a step of all clocks.
    StepCheck,
    /// Checks whether a virtual machine that resumed at this time has caught up.
    ResumeCheck {
        since: Moment,
    },
    NextFault,
    EndFault(FaultEnd),
    Start {
        host: usize,
    },
    Resume {
        host: usize,
    },
    /// A host crashes shortly after its disk was copied.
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
    /// A running node may be recovered on another machine, so that its old process becomes a zombie.
    ZombieStart,
    /// An event for the second process of a node.
    DuplicateProcess {
        number: u64,
        event: DuplicateEvent,
    },
}

impl Event {
    /// The host that handles the event, if the event must be held back while that host is paused.
    pub(crate) fn host(&self) -> Option<usize> {
        match self {
            Event::Deliver { to: host, .. }
            | Event::LateCopy { to: host, .. }
            | Event::Wake { host, .. }
            | Event::DiskExecute { host, .. }
            | Event::DiskLoaded { host, .. }
            | Event::DiskSynced { host, .. }
            | Event::Asked { host, .. } => Some(*host),
            _ => None,
        }
    }
}

pub(crate) enum FaultEnd {
    Cut(Vec<(usize, usize)>),
    Clog((usize, usize)),
    SlowDisk { host: usize, slowness: u64 },
    FullDisk { host: usize },
}

/// An event for a clone or zombie.
pub(crate) enum DuplicateEvent {
    /// A message or a client request. Only zombies have a client.
    Input(Box<Input>),
    Wake,
    DiskExecute,
    DiskSynced,
    ClientWake,
}
