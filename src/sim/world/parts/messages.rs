//! Carries messages between nodes over the simulated network, and occasionally repeats them much later.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::peer::PeerMessage;

use crate::faults::FaultKind;
use crate::host;
use crate::invariants::message_encoding;
use crate::trace::{About, SendOutcome, key_of};
use crate::world::cluster::{Cluster, Event};

/// The delay of a late duplicate. Often long enough for a tombstone to be garbage-collected.
const ECHO_MS: (u64, u64) = (2_000, 90_000);

/// Shorter waits for a link's bandwidth are ignored.
const QUEUEING_MIN: Duration = Duration::from_millis(1);

/// One message in this many is encoded and decoded as a check.
const DECODED_EVERY: u64 = 64;

/// The connections between nodes.
#[derive(Default)]
pub(crate) struct Connections {
    /// The links on which a scenario repeats every message that carries records, with the delay.
    pub(crate) echoes: BTreeMap<(usize, usize), Duration>,
}

impl Connections {
    /// Sends a message from the node `sender` over a link. If `is_dropped`, the message is lost whatever the
    /// state of the network.
    pub(crate) fn send(
        &self,
        cluster: &mut Cluster,
        sender: NodeId,
        (from, to): (usize, usize),
        message: PeerMessage,
        is_dropped: bool,
    ) {
        let now = cluster.now();
        cluster.counts.messages += 1;
        let arrivals = cluster.network.route(from, to, now, &mut cluster.rng);
        cluster.hash_event(b'm', from, to as u64);
        let bytes = cluster.trace.content(|out| codec::encode_into(&message, out));
        let queued = cluster.network.transmit((from, to), now, bytes, message.is_bulk()).since(now);
        // The network's usual delay already includes this much.
        let queued = if queued < QUEUEING_MIN { Duration::ZERO } else { queued };
        let queued =
            queued + cluster.hosts[from].slowdown.outbound() + cluster.hosts[to].slowdown.inbound(now);
        let [first, second] = arrivals.0.map(|at| at.filter(|_| !is_dropped).map(|at| at + queued));
        if cluster.counts.messages.is_multiple_of(DECODED_EVERY) {
            let bytes = codec::encode(&message);
            cluster.checkers.report(message_encoding::check_message(&message, &bytes));
        }
        // A connection belongs to two processes, so a message is lost if no process is listening, or if the
        // receiver exits before it arrives.
        let outcome = match first {
            _ if !cluster.hosts[to].is_listening() => SendOutcome::Unheard,
            Some(at) => SendOutcome::Arrives(at),
            None => SendOutcome::Lost,
        };
        cluster.trace.sent(now, from, to, &message, &outcome);
        if let Some(delay) = self.echo_delay(cluster, (from, to), &message) {
            let message = Box::new(message.clone());
            cluster.queue.push_after(delay, Event::LateCopy { to, from: sender, message });
        }
        let SendOutcome::Arrives(at) = outcome else { return };
        let boot = cluster.hosts[to].boot;
        let delivery = |message| Event::Deliver { to, boot, from: sender, message: Box::new(message) };
        if let Some(again) = second {
            cluster.queue.push(again, delivery(message.clone()));
        }
        cluster.queue.push(at, delivery(message));
    }

    /// Decides whether to deliver a message a second time, much later, as if it had been stuck in a queue. A
    /// GC round may have completed meanwhile.
    fn echo_delay(
        &self,
        cluster: &mut Cluster,
        link: (usize, usize),
        message: &PeerMessage,
    ) -> Option<Duration> {
        let carries_records = matches!(
            message,
            PeerMessage::Replicate { .. }
                | PeerMessage::Hint { .. }
                | PeerMessage::Fetched { .. }
                | PeerMessage::Equal(_)
                | PeerMessage::Insert(_)
                | PeerMessage::AntiEntropy(
                    AntiEntropyMessage::Records { .. } | AntiEntropyMessage::PulledRecords { .. }
                )
        );
        if !carries_records || !cluster.in_safety_phase {
            return None;
        }
        let per_mille = cluster.swarm.echo_per_mille;
        if per_mille > 0 && cluster.rng.chance(per_mille) && cluster.inject(FaultKind::Echo) {
            return Some(cluster.random_millis(ECHO_MS));
        }
        self.echoes.get(&link).copied()
    }
}

/// Whether a late duplicate is delivered. After the safety phase, all late duplicates are dropped.
pub(crate) fn admit_late_copy(cluster: &mut Cluster, to: usize, message: &PeerMessage) -> bool {
    let is_delivered = cluster.in_safety_phase && cluster.hosts[to].is_listening();
    if is_delivered {
        let about = key_of(message).map_or(About::Chatter, |key| About::Key(key));
        cluster.trace.line(cluster.now(), about, || format!("{} receives a late duplicate:", host::name(to)));
    }
    is_delivered
}
