//! How often QUIC acknowledges packets, and the congestion window that this needs.
//!
//! An acknowledgement (ACK) in a packet of its own costs a system call, and wakes the other process. By default, QUIC sends
//! one for every second packet. Starling asks for fewer, so most ACKs travel with the next request or response.
//!
//! A sender whose window holds too few packets to cause an ACK then has to wait for the receiver's timer. On a short
//! path, that wait is many round trips, so the window there has a [floor](FlooredCubic).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn::{AckFrequencyConfig, TransportConfig};
use quinn_proto::RttEstimator;

/// A receiver sends an ACK at once after this many packets, or when it notices a loss.
const PACKETS_PER_ACK: u32 = 10;

/// The longest that an ACK may be delayed. A sender waits this much longer than the round-trip
/// time before it retransmits the last packet of a burst, so QUIC's default of 25 ms would slow recovery.
const ACK_DELAY_MAX: Duration = Duration::from_millis(5);

pub(super) fn configure(transport: &mut TransportConfig) {
    let mut acks = AckFrequencyConfig::default();
    // The threshold is the number of packets that do not cause an ACK.
    acks.ack_eliciting_threshold((PACKETS_PER_ACK - 1).into()).max_ack_delay(Some(ACK_DELAY_MAX));
    transport.ack_frequency_config(Some(acks)).congestion_controller_factory(Arc::new(Factory));
}

struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(FlooredCubic { cubic: Cubic::new(Arc::default(), now, mtu), mtu, is_path_short: false })
    }
}

/// quinn's default congestion controller. On a short path, its window always holds [`PACKETS_PER_ACK`] packets.
#[derive(Clone)]
struct FlooredCubic {
    cubic: Cubic,
    mtu: u16,
    /// Whether a round trip is shorter than [`ACK_DELAY_MAX`]. A longer path may be too slow for the floor.
    is_path_short: bool,
}

impl Controller for FlooredCubic {
    fn window(&self) -> u64 {
        // quinn sends a packet only if that leaves room in the window.
        let floor = u64::from(PACKETS_PER_ACK) * u64::from(self.mtu) + 1;
        self.cubic.window().max(if self.is_path_short { floor } else { 0 })
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.is_path_short = rtt.min() < ACK_DELAY_MAX;
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_after_losses_causes_an_ack_only_on_a_short_path() {
        let now = Instant::now();
        let windows = [true, false].map(|is_path_short| {
            let cubic = Cubic::new(Arc::default(), now, 1_200);
            let mut controller = FlooredCubic { cubic, mtu: 1_200, is_path_short };
            controller.on_mtu_update(1_450);
            controller.on_congestion_event(now, now, true, 1_450);
            controller.window()
        });
        assert_eq!(windows, [14_501, 2_900]);
    }
}
