//! Fault injection in a node's socket: partitions, delay, loss, duplication and reordering of datagrams.
//!
//! A node started with `--faults` has a table of rules, keyed by remote address and direction. The socket
//! consults it for each datagram, below QUIC, so QUIC reacts just as it would to a bad network. Rules match
//! socket addresses, so dropping the link between two nodes (a "cut") does not affect an administrator's
//! connection to either node.
//!
//! [`Fault::fate`] decides what happens to a datagram. It is a pure function of a rule and a seeded
//! generator, and returns a [`Fate`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use starling_core::rng::Rng;
pub use starling_core::wire::fault::{
    DELAY_MILLIS_MAX, Direction, Fate, Fault, FaultError, FaultRule, Injected,
};

/// A node's table of fault rules, shared by its socket and its admin request handler.
#[derive(Debug)]
pub struct Faults {
    /// Whether there are any rules. If not, the socket skips the table.
    is_active: AtomicBool,
    table: Mutex<Table>,
}

#[derive(Debug)]
struct Table {
    rules: BTreeMap<(SocketAddr, Direction), (Fault, Injected)>,
    total: Injected,
    rng: Rng,
}

impl Faults {
    /// An empty table. All randomness comes from `rng`.
    #[must_use]
    pub fn new(rng: Rng) -> Faults {
        let table = Table { rules: BTreeMap::new(), total: Injected::default(), rng };
        Faults { is_active: AtomicBool::new(false), table: Mutex::new(table) }
    }

    /// Sets the rule for an address and direction, replacing any existing one.
    pub fn set(&self, peer: SocketAddr, direction: Direction, fault: Fault) -> Result<(), FaultError> {
        fault.check(direction)?;
        let mut table = self.table();
        table.rules.insert((canonical(peer), direction), (fault, Injected::default()));
        self.is_active.store(true, Ordering::Release);
        Ok(())
    }

    /// Removes this address's rules for both directions. Datagrams that are already being delayed are still
    /// sent.
    pub fn clear(&self, peer: SocketAddr) {
        let mut table = self.table();
        for direction in [Direction::Inbound, Direction::Outbound] {
            table.rules.remove(&(canonical(peer), direction));
        }
        self.is_active.store(!table.rules.is_empty(), Ordering::Release);
    }

    /// Removes all rules.
    pub fn clear_all(&self) {
        self.table().rules.clear();
        self.is_active.store(false, Ordering::Release);
    }

    /// All rules, sorted by address.
    #[must_use]
    pub fn list(&self) -> Vec<FaultRule> {
        self.table()
            .rules
            .iter()
            .map(|(&(peer, direction), &(fault, injected))| FaultRule { peer, direction, fault, injected })
            .collect()
    }

    /// Counts of all faults injected since the node started, including those of rules that were removed.
    #[must_use]
    pub fn injected(&self) -> Injected {
        self.table().total
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Decides what happens to one datagram to `peer`, and counts it.
    pub(super) fn fate_outbound(&self, peer: SocketAddr) -> Fate {
        self.table().fate(peer, Direction::Outbound)
    }

    /// Applies the inbound rules to `batch`, which holds datagrams from `peer` of `stride` bytes each (the
    /// last may be shorter). Moves the survivors to the front and returns their total length.
    pub(super) fn filter_inbound(&self, peer: SocketAddr, batch: &mut [u8], stride: usize) -> usize {
        let mut table = self.table();
        let (mut kept, mut next) = (0, 0);
        while next < batch.len() {
            let end = batch.len().min(next + stride.max(1));
            if table.fate(peer, Direction::Inbound).deliveries().next().is_some() {
                batch.copy_within(next..end, kept);
                kept += end - next;
            }
            next = end;
        }
        kept
    }

    pub(super) fn count_overflow(&self) {
        self.table().total.overflowed += 1;
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // No code panics while it holds the lock, and the table would be consistent even then.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn fate(&mut self, peer: SocketAddr, direction: Direction) -> Fate {
        let Some((fault, injected)) = self.rules.get_mut(&(canonical(peer), direction)) else {
            return Fate::UNTOUCHED;
        };
        let fate = fault.fate(&mut self.rng);
        injected.count(fate);
        self.total.count(fate);
        fate
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4. A dual-stack socket reports IPv4 peers in the mapped form,
/// whereas rules use the plain one.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7_001);

    fn faults() -> Faults {
        Faults::new(Rng::from_number(1))
    }

    fn fates(fault: Fault) -> Vec<Fate> {
        let mut rng = Rng::from_number(2);
        (0..10_000).map(|_| fault.fate(&mut rng)).collect()
    }

    fn share(fates: &[Fate], is: impl Fn(&Fate) -> bool) -> usize {
        fates.iter().filter(|fate| is(fate)).count() * 1_000 / fates.len()
    }

    #[test]
    fn datagrams_pass_unchanged_without_a_rule_or_with_an_empty_one() {
        assert!(fates(Fault::default()).iter().all(|fate| *fate == Fate::UNTOUCHED));
        let faults = faults();
        assert!(!faults.is_active());
        faults.set(PEER, Direction::Outbound, Fault::CUT).unwrap();
        assert_eq!(faults.fate_outbound("127.0.0.1:7002".parse().unwrap()), Fate::UNTOUCHED);
        assert_eq!(faults.injected(), Injected::default());
    }

    #[test]
    fn fault_rates_match_the_configured_probabilities() {
        let fault = Fault {
            loss_per_mille: 300,
            duplicate_per_mille: 100,
            reorder_per_mille: 50,
            ..Fault::default()
        };
        let fates = fates(fault);
        assert!((280..=320).contains(&share(&fates, |fate| *fate == Fate::Lost)));
        // These rates apply to the 70% that are not lost.
        let twice = share(&fates, |fate| fate.deliveries().count() == 2);
        assert!((55..=85).contains(&twice), "{twice}");
        let held = share(&fates, |fate| matches!(fate, Fate::Delivered { is_reordered: true, .. }));
        assert!((25..=45).contains(&held), "{held}");
    }

    #[test]
    fn delays_span_the_whole_jitter_range() {
        let fates = fates(Fault { delay_ms: 20, jitter_ms: 30, ..Fault::default() });
        let delays: Vec<Duration> = fates.into_iter().flat_map(Fate::deliveries).collect();
        assert!(delays.iter().all(|delay| *delay <= Duration::from_millis(50)));
        assert!(delays.iter().any(|delay| *delay < Duration::from_millis(2)));
        assert!(delays.iter().any(|delay| *delay > Duration::from_millis(48)));
    }

    #[test]
    fn same_seed_injects_the_same_faults() {
        let fault = Fault { loss_per_mille: 500, jitter_ms: 9, ..Fault::default() };
        assert_eq!(fates(fault), fates(fault));
    }

    #[test]
    fn inbound_loss_keeps_remaining_datagrams_whole_and_in_order() {
        let faults = faults();
        faults.set(PEER, Direction::Inbound, Fault { loss_per_mille: 400, ..Fault::default() }).unwrap();
        // Three-byte datagrams (the last has two), each filled with its sequence number.
        let mut batch: Vec<u8> = (0..200_u8).flat_map(|n| [n; 3]).collect();
        batch.pop();
        let kept = faults.filter_inbound(PEER, &mut batch, 3);
        let numbers: Vec<u8> = batch[..kept].chunks(3).map(|datagram| datagram[0]).collect();
        assert!(batch[..kept].chunks(3).all(|datagram| datagram.iter().all(|byte| *byte == datagram[0])));
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]));
        assert_eq!(faults.injected().lost, 200 - numbers.len() as u64);
        assert!((90..150).contains(&numbers.len()), "{}", numbers.len());
    }

    #[test]
    fn ipv4_mapped_addresses_match_ipv4_rules_and_are_counted() {
        let faults = faults();
        faults.set(PEER, Direction::Outbound, Fault::CUT).unwrap();
        assert_eq!(faults.fate_outbound("[::ffff:127.0.0.1]:7001".parse().unwrap()), Fate::Cut);
        let [rule] = faults.list()[..] else { panic!("expected one rule") };
        assert_eq!((rule.peer, rule.direction, rule.fault), (PEER, Direction::Outbound, Fault::CUT));
        assert_eq!(rule.injected.cut, 1);
        faults.clear(PEER);
        assert!(faults.list().is_empty() && !faults.is_active());
        assert_eq!(faults.injected().cut, 1);
    }

    #[test]
    fn invalid_rules_are_rejected_without_effect() {
        let faults = faults();
        let set = |direction, fault| faults.set(PEER, direction, fault);
        let late = Fault { delay_ms: 5, ..Fault::default() };
        assert_eq!(set(Direction::Inbound, late), Err(FaultError::InboundOnlyCutOrLoss));
        let sure = Fault { loss_per_mille: 1_001, ..Fault::default() };
        assert_eq!(set(Direction::Outbound, sure), Err(FaultError::Probability));
        let never = Fault { delay_ms: u32::MAX, jitter_ms: 1, ..Fault::default() };
        assert_eq!(set(Direction::Outbound, never), Err(FaultError::Delay));
        assert!(faults.list().is_empty() && !faults.is_active());
    }

    #[test]
    fn fault_rule_round_trips_through_codec() {
        let rule = FaultRule {
            peer: PEER,
            direction: Direction::Inbound,
            fault: Fault::CUT,
            injected: Injected::default(),
        };
        let bytes = starling_core::codec::encode(&rule);
        assert_eq!(starling_core::codec::decode::<FaultRule>(&bytes).unwrap(), rule);
    }
}
