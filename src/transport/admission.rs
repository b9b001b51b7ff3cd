//! Connection limits that are designed so that anonymous clients cannot lock other clients out.
//!
//! Every client is anonymous during its handshake, and a client with a bearer token stays anonymous until its
//! first request. A full listener therefore cannot simply refuse newcomers. Instead it finds the source
//! address with the most anonymous connections, and evicts the oldest of them. A newcomer is refused only
//! when every connection slot belongs to an authenticated client.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::latch::Latch;

/// The open connections of one listener.
#[derive(Clone, Default)]
pub struct Admission(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    next_id: u64,
    authenticated: usize,
    /// The eviction signal of each anonymous connection, by source and id. No inner map is empty.
    anonymous: BTreeMap<IpAddr, BTreeMap<u64, Latch>>,
}

/// One connection's place under the limit (unrelated to ring slots). Freed on drop.
pub struct Slot {
    admission: Admission,
    source: IpAddr,
    id: u64,
    evicted: Latch,
}

impl Admission {
    /// Admits a connection as anonymous, evicting other anonymous connections if necessary, so that at most
    /// `max` connections are open and at most `anonymous_max` of them are anonymous. Returns `None` if `max`
    /// authenticated connections are open.
    pub fn admit(&self, address: IpAddr, max: usize, anonymous_max: usize) -> Option<Arc<Slot>> {
        let mut state = self.lock();
        let room = max.saturating_sub(state.authenticated).min(anonymous_max);
        if room == 0 {
            return None;
        }
        for _ in room..=state.anonymous_count() {
            state.evict();
        }
        let (source, id, evicted) = (source_of(address), state.next_id, Latch::default());
        state.next_id += 1;
        state.anonymous.entry(source).or_default().insert(id, evicted.clone());
        Some(Arc::new(Slot { admission: self.clone(), source, id, evicted }))
    }

    pub(crate) fn anonymous_count(&self) -> usize {
        self.lock().anonymous_count()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn anonymous_count(&self) -> usize {
        self.anonymous.values().map(BTreeMap::len).sum()
    }

    fn evict(&mut self) {
        let candidates = self.anonymous.iter().filter_map(|(source, connections)| {
            Some((connections.len(), Reverse(*connections.keys().next()?), *source))
        });
        if let Some((_, Reverse(oldest), source)) = candidates.max()
            && let Some(evicted) = self.remove_anonymous(source, oldest)
        {
            evicted.set();
        }
    }

    fn remove_anonymous(&mut self, source: IpAddr, id: u64) -> Option<Latch> {
        let connections = self.anonymous.get_mut(&source)?;
        let removed = connections.remove(&id);
        if connections.is_empty() {
            self.anonymous.remove(&source);
        }
        removed
    }
}

impl Slot {
    /// Protects the connection from eviction.
    pub fn authenticate(&self) {
        let mut state = self.admission.lock();
        if state.remove_anonymous(self.source, self.id).is_some() {
            state.authenticated += 1;
        }
    }

    /// Completes when the connection must close to make room.
    pub async fn evicted(&self) {
        self.evicted.wait().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.admission.lock();
        if state.remove_anonymous(self.source, self.id).is_none() && !self.evicted.is_set() {
            state.authenticated -= 1;
        }
    }
}

/// One IPv6 host can use every address of its /64, so the prefix counts as one source.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(admission: &Admission, address: &str) -> Option<Arc<Slot>> {
        admission.admit(address.parse().unwrap(), 4, 3)
    }

    #[test]
    fn busiest_source_loses_its_oldest_anonymous_connection() {
        let admission = Admission::default();
        let slots = ["192.0.2.1", "2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::4"]
            .map(|address| admit(&admission, address).unwrap());
        assert_eq!(slots.each_ref().map(|slot| slot.evicted.is_set()), [false, true, true, false, false]);
        slots[1].authenticate();
        assert_eq!(admission.lock().authenticated, 0, "an evicted connection gets no slot back");
        drop(slots);
        assert!(admission.lock().anonymous.is_empty());
    }

    #[test]
    fn authenticated_connections_are_never_evicted() {
        let admission = Admission::default();
        let mut slots = Vec::new();
        for _ in 0..4 {
            let slot = admit(&admission, "192.0.2.1").unwrap();
            slot.authenticate();
            slots.push(slot);
        }
        assert!(admit(&admission, "192.0.2.2").is_none());
        slots.pop();
        let [first, second] = [(); 2].map(|()| admit(&admission, "192.0.2.2").unwrap());
        assert!(first.evicted.is_set() && !second.evicted.is_set());
        assert!(slots.iter().all(|slot| !slot.evicted.is_set()));
    }
}
