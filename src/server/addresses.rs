//! Decides a peer's addresses. Gossip, certificates, invitations and other peers' seeds all take them from its
//! membership entry.
//!
//! ```text
//! machine::addresses ──┐
//!                      ├──▶ choose ──▶ membership entry
//! Observed, by peers ──┘
//! ```
//!
//! Behind NAT, a peer learns its router's address from the others. Two such peers then dial each other from their
//! listening ports, which opens both routers.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};

use event_listener::{Event, EventListener};
use starling_core::id::NodeId;
use starling_core::wire::gossip::ADDRESSES_MAX;

/// A router may have one address in each family.
const OBSERVED_MAX: usize = 2;

/// Where a peer listens by default: on all interfaces, with both address families if the machine has IPv6.
#[must_use]
pub fn wildcard() -> &'static str {
    if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok() { "[::]" } else { "0.0.0.0" }
}

/// The addresses to advertise, best first, and those for which there is no room. `machine` is in order of preference.
pub(crate) fn choose(
    machine: &[IpAddr],
    port: u16,
    observed: &[SocketAddr],
) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
    let mut chosen = Vec::from_iter(machine.iter().map(|ip| SocketAddr::new(*ip, port)));
    let observed = observed.iter().filter(|address| !machine.contains(&address.ip()));
    // A neighbour on the same network needs only the first addresses, and all others need the observed ones.
    let at = chosen.len().min(2);
    chosen.splice(at..at, observed.copied());
    let left_out = chosen.split_off(chosen.len().min(ADDRESSES_MAX));
    (chosen, left_out)
}

/// The addresses at which other nodes see this one, if they are not its machine's.
#[derive(Default)]
pub(crate) struct Observed {
    state: Mutex<State>,
    changed: Event,
}

#[derive(Default)]
struct State {
    /// Each node's last report, since nodes repeat them.
    reports: BTreeMap<NodeId, SocketAddr>,
    /// Oldest first. They outlive their links, because they are needed most when the public peer is down.
    newest: Vec<SocketAddr>,
}

impl Observed {
    pub(crate) fn add(&self, by: NodeId, address: SocketAddr) {
        let mut state = self.lock();
        let is_own = || address.ip().is_loopback() || UdpSocket::bind((address.ip(), 0)).is_ok();
        if state.reports.insert(by, address) != Some(address) && !state.newest.contains(&address) && !is_own()
        {
            if state.newest.len() == OBSERVED_MAX {
                state.newest.remove(0);
            }
            state.newest.push(address);
            self.changed.notify(usize::MAX);
        }
    }

    /// Newest first.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.lock().newest.iter().rev().copied().collect()
    }

    pub(crate) fn is_behind_nat(&self) -> bool {
        !self.lock().newest.is_empty()
    }

    pub(crate) fn changed(&self) -> EventListener {
        self.changed.listen()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> SocketAddr {
        ([198, 51, 100, host], 7_400).into()
    }

    #[test]
    fn observed_addresses_have_room_and_the_rest_is_reported() {
        let machine = Vec::from_iter((1..=8).map(|host| address(host).ip()));
        let (chosen, left_out) = choose(&machine, 7_400, &[address(20), address(3)]);
        assert_eq!((chosen, left_out), ([1, 2, 20, 3, 4, 5, 6, 7].map(address).into(), vec![address(8)]));
    }

    #[test]
    fn repeated_reports_do_not_displace_newer_ones() {
        let observed = Observed::default();
        observed.add(NodeId(9), "127.0.0.1:7400".parse().unwrap());
        assert!(!observed.is_behind_nat());
        [1, 2, 3, 1].into_iter().for_each(|host| observed.add(NodeId(host.into()), address(host)));
        assert_eq!(observed.addresses(), [3, 2].map(address));
    }
}
