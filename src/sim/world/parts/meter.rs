//! Counts what each node sends, and estimates its size on the wire.

use std::time::Duration;

use starling_core::codec;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::peer::{KEEP_ALIVE_INTERVAL, PeerMessage};
use starling_protocol::output::Notice;

use crate::scale::Traffic;

/// The overhead of a packet: Ethernet (14), IPv4 (20), UDP (8), the QUIC header and authentication tag (26),
/// and a stream or acknowledgement frame (12).
const PACKET_BYTES: u64 = 80;
/// The payload of a full packet.
const PAYLOAD_MAX: u64 = 1_400;

/// The counters of one phase of a measurement. The estimate assumes that messages never share a packet, that
/// each is acknowledged in a packet of its own, and that every pair of nodes exchanges keep-alives. It leaves
/// out TLS handshakes.
#[derive(Default)]
pub(crate) struct Meter {
    began: Moment,
    hosts: Vec<HostCounts>,
    /// The most messages that one host sent in one second.
    peak_messages: u64,
    messages_by_second: Vec<u64>,
    /// How often any node marked a member as down.
    pub(crate) down_verdicts: u64,
    buffer: Vec<u8>,
}

#[derive(Clone, Default)]
struct HostCounts {
    bytes: u64,
    second: u64,
    messages_in_second: u64,
}

impl Meter {
    pub(crate) fn new(now: Moment, hosts: usize) -> Meter {
        Meter { began: now, hosts: vec![HostCounts::default(); hosts], ..Meter::default() }
    }

    pub(crate) fn sent(&mut self, now: Moment, (from, to): (usize, usize), message: &PeerMessage) {
        self.buffer.clear();
        codec::encode_into(message, &mut self.buffer);
        let payload = self.buffer.len() as u64;
        self.hosts[to].bytes += PACKET_BYTES;
        let (sender, second) = (&mut self.hosts[from], now.since(self.began).as_secs());
        sender.bytes += payload + payload.div_ceil(PAYLOAD_MAX) * PACKET_BYTES;

        if std::mem::replace(&mut sender.second, second) != second {
            sender.messages_in_second = 0;
        }
        sender.messages_in_second += 1;
        self.peak_messages = self.peak_messages.max(sender.messages_in_second);
        let second = second as usize;
        self.messages_by_second.resize(second + 1, 0);
        self.messages_by_second[second] += 1;
    }

    pub(crate) fn notice(&mut self, notice: &Notice) {
        self.down_verdicts += u64::from(matches!(notice, Notice::Health { health: Health::Down, .. }));
    }

    pub(crate) fn traffic(&self, now: Moment) -> Traffic {
        let (nodes, span) = (self.hosts.len() as u64, now.since(self.began).max(Duration::from_secs(1)));
        let keep_alives = (nodes - 1) * PACKET_BYTES * span.as_secs() / KEEP_ALIVE_INTERVAL.as_secs();
        let bytes = || self.hosts.iter().map(|host| host.bytes + keep_alives);
        Traffic {
            mean_bytes_per_second: bytes().sum::<u64>() * 1_000 / nodes / span.as_millis() as u64,
            peak_mean_messages_per_second: self
                .messages_by_second
                .iter()
                .max()
                .map_or(0, |most| most / nodes),
            busiest_node_messages_per_second: self.peak_messages,
            busiest_node_bytes: bytes().max().unwrap_or_default(),
        }
    }
}
