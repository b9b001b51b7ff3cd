//! Runs the checkers of [`crate::invariants`] that follow a run event by event, and collects all violations.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Change, Dot};
use starling_core::id::{NodeId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, Now};
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::client::{Answer, Outcome, Request, Written};
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::output::Output;
use starling_storage::op::{DiskRequest, Ticket};

use super::output_checks::OutputChecks;
use crate::disk::Disk;
use crate::host::{self, Host};
use crate::hosts::Hosts;
use crate::invariants::bounds;
use crate::invariants::honest_answers::Named;
use crate::invariants::incarnations::Starts;
use crate::invariants::issued_dots::Dots;
use crate::invariants::lock_order;
use crate::invariants::pinned_retries::PinnedRetries;
use crate::invariants::recurrence::Recurrence;
use crate::invariants::ring_history::RingHistory;
use crate::invariants::views_agree::{self, View};
use crate::observer::{Observer, Origin};

/// The state of the checkers.
#[derive(Default)]
pub(crate) struct Checkers {
    pub(crate) observer: Observer,
    pub(crate) dots: Dots,
    pub(crate) starts: Starts,
    pub(crate) rings: RingHistory,
    pub(crate) pins: PinnedRetries,
    recurrence: Recurrence,
    /// When a disk first stored a ballot for each key.
    pub(crate) first_ballots: BTreeMap<Bytes, Moment>,
    /// By host, for its latest process.
    outputs: BTreeMap<usize, OutputChecks>,
    pub(crate) has_awaited_gc: bool,
    /// The run stops once this is not empty.
    pub(crate) violations: Vec<Violation>,
}

/// A single-key client request that a node is about to admit or refuse.
pub(crate) struct Admission {
    request: (SessionId, u64),
    /// The number of requests that were in flight before it.
    in_flight: usize,
}

impl Checkers {
    pub(crate) fn new(observer: Observer) -> Checkers {
        Checkers { observer, ..Checkers::default() }
    }

    pub(crate) fn report(&mut self, violations: impl IntoIterator<Item = Violation>) {
        self.violations.extend(violations);
    }

    /// Adds the observer's findings to the violations.
    pub(crate) fn collect(&mut self) {
        self.violations.extend(self.observer.take_violations());
    }

    /// Called before a node handles an input. Pass the result to `check_bounds`.
    pub(crate) fn input(
        &mut self,
        index: usize,
        (node, disk): (&Node, &Disk),
        (now, clocks): (Moment, Now),
        input: &Input,
    ) -> Option<Admission> {
        if let Some(view) = node.ring_view() {
            self.observer.set_replica_count(view.fewest_replicas());
        }
        self.violations.extend(node.ring().and_then(|ring| self.rings.check(index, ring)));
        self.outputs.entry(index).or_default().input((node, disk), (now, clocks), input);
        self.observer.input(index, now, input, &mut self.dots);
        let Input::Client { session, id, request, .. } = input else { return None };
        self.violations.extend(lock_order::check(request, now));
        self.recurrence.asked((index, *session, *id), request, now);
        matches!(request, Request::Key(_))
            .then(|| Admission { request: (*session, *id), in_flight: node.resource_usage().requests })
    }

    /// Checks a node's queues after an input.
    pub(crate) fn check_bounds(
        &mut self,
        index: usize,
        node: &Node,
        admission: Option<Admission>,
        outputs: &[Output],
    ) {
        let caps = self.observer.caps(index);
        let mut responses = outputs.iter().filter_map(|output| match output {
            Output::Respond { session, id, answer } => Some(((*session, *id), answer)),
            _ => None,
        });
        let evidence = caps.check(node.resource_usage(), outputs.len()).or_else(|| {
            let Admission { request, in_flight } = admission?;
            caps.check_admission(in_flight, responses.clone().any(|(answered, _)| answered == request))
        });
        if let Some(evidence) =
            evidence.or_else(|| responses.find_map(|(_, answer)| bounds::check_answer(answer)))
        {
            self.report([Violation::general(
                Invariant::Bounds,
                format!("{}: {evidence}", host::name(index)),
            )]);
        }
    }

    /// Checks the outputs of an input, before any of them is executed.
    pub(crate) fn check_outputs(&mut self, hosts: &Hosts, index: usize, now: Moment, outputs: &[Output]) {
        for output in outputs {
            if let Output::Respond { session, id, answer } = output {
                self.violations.extend(self.recurrence.answered((index, *session, *id), answer, now));
            }
        }
        let checks = self.outputs.entry(index).or_default();
        self.violations.extend(
            outputs
                .iter()
                .filter_map(|output| checks.check((&hosts[index], hosts), &self.observer, now, output)),
        );
    }

    /// A node reports that it has started.
    pub(crate) fn started(&mut self, index: usize, node: &Node) {
        self.outputs.remove(&index);
        self.violations.extend(self.starts.started(index, node.id(), node.incarnation()));
    }

    /// A node issues a dot.
    pub(crate) fn issued(&mut self, index: usize, dot: Dot) {
        self.violations.extend(self.dots.issued(index, dot));
        self.observer.issued(index, dot);
    }

    /// A node sends a message to another.
    pub(crate) fn sent(&mut self, hosts: &Hosts, from: usize, to: usize, now: Moment, message: &PeerMessage) {
        let Checkers { dots, violations, observer, pins, .. } = self;
        match message {
            PeerMessage::Replicate { key, record, .. } => {
                violations.extend(pins.replicated(key, record));
                violations.extend(dots.passed(key, record));
            }
            PeerMessage::AntiEntropy(AntiEntropyMessage::Records { items, .. }) => {
                violations.extend(items.iter().filter_map(|item| dots.passed(&item.key, &item.record)));
            }
            PeerMessage::Insert(InsertMessage::Replicate { records, .. }) => {
                violations.extend(records.iter().filter_map(|item| dots.passed(&item.key, &item.record)));
            }
            _ => {}
        }
        if let Some(receiver) = hosts[to].id {
            observer.sent(from, receiver, now, message, hosts[from].secret());
        }
    }

    /// A node responds to a client.
    pub(crate) fn responded(
        &mut self,
        hosts: &Hosts,
        from: usize,
        (session, id): (SessionId, u64),
        now: Moment,
        answer: &Answer,
    ) {
        self.observer.answered(from, Origin::Client(session, id), now, answer, hosts[from].secret());
        match answer {
            Answer::Written(written) => self.check_named_nodes(hosts, from, now, written),
            Answer::Inserted(inserted) => self.observer.inserted(from, (session, id), now, inserted),
            _ => {}
        }
    }

    /// A second process of the node `id`, such as a zombie, responds to a client. It has its own `disk`.
    pub(crate) fn duplicate_responded(
        &mut self,
        hosts: &Hosts,
        (id, disk): (NodeId, &Disk),
        answer: &Answer,
    ) {
        let Answer::Written(Written { outcome: Outcome::Committed, dot: Some(dot), acks, .. }) = answer
        else {
            return;
        };
        let Some(key) = self.observer.key_of_write(*dot) else { return };
        let record_on = |node: &NodeId| {
            let disk = if *node == id { disk } else { &hosts[hosts.index_of(*node)?].disk };
            disk.peek(key).flatten()?.open(key).ok()
        };
        self.pins.responded(*dot, acks.iter().map(record_on));
    }

    /// Checks that every node named in a response has the write on disk.
    fn check_named_nodes(&mut self, hosts: &Hosts, from: usize, now: Moment, written: &Written) {
        let Written { dot: Some(dot), acks, hinted, .. } = written else { return };
        let Some(key) = self.observer.key_of_write(*dot) else { return };
        let record_on =
            |node: &NodeId| hosts[hosts.index_of(*node)?].disk.peek(key).flatten()?.open(key).ok();
        if written.outcome == Outcome::Committed {
            self.pins.responded(*dot, acks.iter().map(record_on));
        }
        let slot = Slot::of_key(key);
        let Some(newest) = hosts[from].node().and_then(Node::ring_view).and(hosts.newest_view()) else {
            return;
        };
        // Skip nodes that have since given up the slot, because they may have handed the write over and
        // removed it.
        let acks = hosts.indexes_of(acks.iter().filter(|node| newest.slot(slot).is_replica(**node)));
        let acks = acks.into_iter().map(|host| (host, Named::Ack));
        let hinted = hosts.indexes_of(hinted).into_iter().map(|host| (host, Named::Hinted));
        self.observer.named(now, *dot, acks.chain(hinted), &hosts.indexes_of(newest.slot(slot).read_set()));
    }

    /// A node submits a disk request.
    pub(crate) fn disk_requested(
        &mut self,
        hosts: &Hosts,
        index: usize,
        now: Moment,
        ticket: Ticket,
        request: &DiskRequest,
    ) {
        if let DiskRequest::Update { key, change: Change::Merge { record, .. }, .. } = request {
            self.violations.extend(self.dots.passed(key, record));
            if record.is_register() {
                self.first_ballots.entry(key.clone()).or_insert(now);
            }
        }
        if let DiskRequest::Update { change: Change::Put(put), .. } = request {
            self.pins.requested(put);
        }
        if let DiskRequest::Update { change: Change::Announce(announcement), .. } = request {
            self.pins.announced(announcement.operation);
        }
        if let DiskRequest::Update { key, change: Change::Compact(round), .. } = request
            && let Some(Ok(stored)) = hosts[index].disk.peek(key).flatten().map(|value| value.open(key))
        {
            self.observer.compaction_requested(index, key, &stored, round);
        }
        let removal = match (request, hosts[index].node()) {
            (DiskRequest::Remove { slot, .. }, Some(node)) => {
                node.ring_view().map(|view| (*slot, view.slot(*slot), node.id()))
            }
            _ => None,
        };
        let is_replica = removal.as_ref().is_some_and(|(_, view, id)| view.is_replica(*id));
        self.dots.derived(index, request);
        self.observer.disk_requested(index, now, ticket, request, is_replica);
        if let Some((slot, view, _)) = removal.filter(|_| !is_replica)
            && let Some(newest) = hosts.newest_view()
        {
            // The record is a hint. Check only the nodes that are still replicas. If the hint holder has an
            // old ring, it may have been acknowledged by a former replica that has since handed its records
            // over.
            let is_current = |id: &&NodeId| newest.slot(slot).is_replica(**id);
            let replicas = hosts.indexes_of(view.read_set().iter().filter(is_current));
            self.observer.hint_removal_requested(index, ticket, replicas);
        }
    }

    /// A disk has finished a comparison of records.
    pub(crate) fn compared(&mut self, index: usize, host: &mut Host, now: Moment, ticket: Ticket) {
        for (key, lsn, record) in host.disk.take_found_equal(ticket) {
            self.observer.found_equal(index, now, &key, lsn, &record, &mut self.dots);
        }
    }

    /// Checks that equal views give equal rings. Rings are large, so this runs only occasionally, and when a
    /// node starts serving.
    pub(crate) fn compare_views(&mut self, hosts: &Hosts) {
        // Copying all views is expensive, and unnecessary if the nodes with the same version have the same ring.
        let mut digests = std::collections::BTreeMap::new();
        let mut rings = hosts.nodes().filter_map(Node::ring_view);
        if rings.any(|view| *digests.entry(view.version()).or_insert(view.digest()) != view.digest()) {
            self.report(views_agree::check(&views(hosts)));
        }
    }
}

/// The membership views of the running nodes.
pub(crate) fn views(hosts: &Hosts) -> Vec<View> {
    hosts.named_nodes().map(|(name, node)| View::of(name, node)).collect()
}
