//! The periodic work of a node's process, outside the protocol.

use std::sync::Weak;
use std::time::{Duration, Instant};

use starling_transport::runtime::within;

use super::driver::Driver;

const INTERVAL: Duration = Duration::from_secs(1);

/// Routers forget an idle UDP mapping after as little as 30 s, and a quiet link's keep-alives are rarer than that.
const NAT_KEEP_ALIVE: Duration = Duration::from_secs(20);

/// Runs every second, and whenever the access list or the ring has changed.
pub(crate) async fn run(driver: Weak<Driver>) {
    let mut kept_alive_at = Instant::now();
    while let Some(strong) = driver.upgrade().filter(|driver| driver.is_running()) {
        let due = strong.upkeep_due().listen();
        strong.track_down_members();
        let keeps_alive =
            strong.peers().observed().is_behind_nat() && kept_alive_at.elapsed() >= NAT_KEEP_ALIVE;
        if keeps_alive {
            kept_alive_at = Instant::now();
        }
        strong.peers().open_links().report_addresses(keeps_alive);
        if let Some(access) = strong.access() {
            access.upkeep(&strong).await;
        }
        drop(strong);
        within(INTERVAL, due).await;
    }
}
