//! Periodically checks the node's clock, listen address and advertised addresses. A problem is logged once
//! when two checks in a row have found it, and once more when it clears.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Weak;
use std::time::Duration;

use starling_core::config::CLOCK_SKEW_MAX;

use super::dialling::{self, DialFailure};
use super::driver::Driver;
use super::peers;

/// Interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The node dials its own advertised addresses only once in this many checks, because each dial is a full
/// handshake.
const CHECKS_PER_SELF_DIAL: u32 = 12;

/// Debounces a condition: it is reported only after two equal results in a row, so a transient problem is not
/// logged.
#[derive(Clone, Copy, Debug, Default)]
struct Alert {
    /// Number of consecutive results that differ from what was last reported.
    differing_results: u32,
    is_raised: bool,
}

/// A change that must be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AlertChange {
    Raised,
    Cleared,
}

impl Alert {
    /// Records the result of a check. Returns a change once it has been seen twice in a row.
    fn record_result(&mut self, is_wrong: bool) -> Option<AlertChange> {
        self.differing_results = if is_wrong == self.is_raised { 0 } else { self.differing_results + 1 };
        if self.differing_results < 2 {
            return None;
        }
        *self = Alert { differing_results: 0, is_raised: is_wrong };
        Some(if is_wrong { AlertChange::Raised } else { AlertChange::Cleared })
    }

    /// Whether the alert is one result away from being raised or cleared.
    fn is_changing(self) -> bool {
        self.differing_results > 0
    }
}

/// Runs all checks periodically, until the driver is dropped.
pub(super) async fn run(driver: Weak<Driver>, listen: SocketAddr) {
    let (mut clock, mut interface, mut advertised) = (Alert::default(), Alert::default(), Alert::default());
    for check in 0_u32.. {
        async_io::Timer::after(CHECK_INTERVAL).await;
        let Some(strong) = driver.upgrade() else { return };
        let Some((ahead_ms, own)) = strong.clock_and_addresses() else { return };
        drop(strong);
        check_clock(&mut clock, ahead_ms);
        check_listen_address(&mut interface, listen);
        // There is no need to dial the listen address itself.
        let other_addresses: Vec<SocketAddr> = own.into_iter().filter(|address| *address != listen).collect();
        if !other_addresses.is_empty() && (check % CHECKS_PER_SELF_DIAL == 0 || advertised.is_changing()) {
            check_advertised_addresses(&mut advertised, &driver, &other_addresses).await;
        }
    }
}

fn check_clock(alert: &mut Alert, ahead_ms: i64) {
    let offset = Duration::from_millis(ahead_ms.unsigned_abs());
    // Two limits (hysteresis), so that an offset close to one of them does not cause repeated log lines.
    let limit = if alert.is_raised { CLOCK_SKEW_MAX / 2 } else { CLOCK_SKEW_MAX };
    let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
    match alert.record_result(offset > limit) {
        Some(AlertChange::Raised) => tracing::warn!(
            "this node's clock is {:.1} s {direction} the majority of the clocks: correct it, or enable NTP. While \
             it is off by more than {:.1} s, the node forwards writes to other replicas",
            offset.as_secs_f64(),
            CLOCK_SKEW_MAX.as_secs_f64()
        ),
        Some(AlertChange::Cleared) => {
            tracing::info!("this node's clock is back in sync, to within {} ms", offset.as_millis())
        }
        None => {}
    }
}

fn check_listen_address(alert: &mut Alert, listen: SocketAddr) {
    let mut any_port = listen;
    any_port.set_port(0);
    let is_missing =
        UdpSocket::bind(any_port).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    let ip = listen.ip();
    match alert.record_result(is_missing) {
        Some(AlertChange::Raised) => tracing::warn!(
            "the listen address {ip} is no longer assigned to this machine, so the node is unreachable. \
             Restore the address, or restart the node with a different --listen"
        ),
        Some(AlertChange::Cleared) => {
            tracing::info!("the listen address {ip} is assigned to this machine again")
        }
        None => {}
    }
}

/// Dials this node at its advertised addresses. A failure alone proves nothing, because some routers do not
/// support hairpin NAT. The failure is reported only if this node also has no incoming link from another
/// node.
async fn check_advertised_addresses(alert: &mut Alert, driver: &Weak<Driver>, addresses: &[SocketAddr]) {
    let Some(strong) = driver.upgrade() else { return };
    let (endpoint, own) = (strong.peers().endpoint().clone(), strong.hello());
    drop(strong);
    let Some(own) = own else { return };
    let mut problems = Vec::new();
    for address in addresses {
        let keep_other = |other| peers::serve_other_node(driver, other);
        let failures =
            dialling::dial_any_address(&endpoint, &own, &[*address], Some(own.node), keep_other).await.err();
        problems.extend(failures.into_iter().flatten().filter_map(|failure: DialFailure| failure.problem()));
    }
    let Some(strong) = driver.upgrade() else { return };
    let is_unreachable = problems.len() == addresses.len() && !strong.peers().has_incoming_link(own.node);
    match alert.record_result(is_unreachable) {
        Some(AlertChange::Raised) => tracing::warn!(
            "this node appears to be unreachable at its advertised addresses ({}). Check --advertise, and \
             that firewalls allow UDP traffic to it",
            problems.join("; ")
        ),
        Some(AlertChange::Cleared) => {
            tracing::info!("this node is now reachable at an advertised address")
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_changes_after_two_equal_results_and_is_reported_once() {
        let mut alert = Alert::default();
        let results = [false, true, false, true, true, true, true, false, true, false, false, false];
        let reported: Vec<_> = results.into_iter().map(|is_wrong| alert.record_result(is_wrong)).collect();
        let changes: Vec<_> =
            reported.iter().enumerate().filter_map(|(at, change)| Some((at, (*change)?))).collect();
        assert_eq!(changes, [(4, AlertChange::Raised), (10, AlertChange::Cleared)]);
    }
}
