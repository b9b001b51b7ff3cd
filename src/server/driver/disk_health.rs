//! Decides whether a slow disk makes the node unready.
//!
//! It does only if the other nodes can do better. If all disks are slow, a load balancer that dropped every node would
//! stop the reads too. Nodes therefore tell each other when their disks are slow.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::peer::PeerMessage;

use super::Driver;

/// An atomic update needs two syncs, and a gateway gives it 2.5 s.
pub(super) const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Half of [`SLOW_SYNC`], so that nodes that slow down together hear of each other before any becomes unready.
const ANNOUNCED_SYNC: Duration = Duration::from_millis(500);

const CHECK_INTERVAL: Duration = Duration::from_millis(400);
const ANNOUNCEMENT_LASTS: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// When each peer last said that its disk is slow.
#[derive(Default)]
pub(super) struct SlowDisks(BTreeMap<NodeId, Moment>);

impl SlowDisks {
    /// Whether most members have a fast disk, given that this node does not.
    pub(super) fn are_a_minority(&self, members: usize) -> bool {
        2 * (self.0.len() + 1) < members
    }
}

impl Driver {
    pub(crate) fn on_slow_disk_of(&self, peer: NodeId) {
        self.lock().slow_disks.0.insert(peer, self.clock.now().monotonic);
    }

    /// Announces and logs slow syncs, until the driver is dropped.
    pub(crate) async fn run_disk_health(driver: Weak<Driver>) {
        let mut next_warning_at = Moment::default();
        loop {
            async_io::Timer::after(CHECK_INTERVAL).await;
            let Some(driver) = driver.upgrade() else { return };
            let now = driver.clock.now().monotonic;
            driver.lock().slow_disks.0.retain(|_, at| now.since(*at) < ANNOUNCEMENT_LASTS);
            let sync = driver.lock().sync_times().latest;
            if sync >= ANNOUNCED_SYNC {
                for link in driver.peers.senders() {
                    let _ = link.push(|out| codec::encode_into(&PeerMessage::SlowDisk, out));
                }
            }
            if sync >= SLOW_SYNC && now >= next_warning_at {
                next_warning_at = now + WARNING_INTERVAL;
                tracing::warn!(
                    sync_ms = sync.as_millis() as u64,
                    "the disk is too slow to commit writes in time"
                );
            }
        }
    }
}
