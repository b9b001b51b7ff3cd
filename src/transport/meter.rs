//! Counts requests by client. A process has one table, which its QUIC, HTTP and Redis listeners share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use starling_core::wire::activity::Usage;

/// Beyond this, clients without a connection are forgotten. If that is not enough, new ones share a meter.
const METERS_MAX: usize = 1_024;

static METERS: Mutex<BTreeMap<String, Arc<Meter>>> = Mutex::new(BTreeMap::new());

/// One client's counts.
#[derive(Debug, Default)]
pub struct Meter {
    pub name: String,
    requests: AtomicU64,
    errors: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

impl Meter {
    pub fn named(mut name: String) -> Arc<Meter> {
        let mut meters = METERS.lock().unwrap_or_else(PoisonError::into_inner);
        if meters.len() >= METERS_MAX && !meters.contains_key(&name) {
            meters.retain(|_, meter| Arc::strong_count(meter) > 1);
            if meters.len() >= METERS_MAX {
                name = "(others)".to_owned();
            }
        }
        Arc::clone(
            meters
                .entry(name)
                .or_insert_with_key(|name| Arc::new(Meter { name: name.clone(), ..Meter::default() })),
        )
    }

    #[must_use]
    pub fn of_token(name: &str) -> Arc<Meter> {
        Meter::named(format!("token {name}"))
    }

    /// Counts a request that has been answered.
    pub fn count(&self, bytes_in: usize, has_failed: bool) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes_in as u64, Ordering::Relaxed);
        if has_failed {
            self.errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn count_sent(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The counts of all clients.
    pub fn read_all() -> BTreeMap<String, Usage> {
        let read = |meter: &Arc<Meter>| {
            let [requests, errors, bytes_in, bytes_out] =
                [&meter.requests, &meter.errors, &meter.bytes_in, &meter.bytes_out]
                    .map(|count| count.load(Ordering::Relaxed));
            (meter.name.clone(), Usage { requests, errors, bytes_in, bytes_out })
        };
        METERS.lock().unwrap_or_else(PoisonError::into_inner).values().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_bounded_and_makes_room_once_clients_have_gone() {
        let meters = Vec::from_iter((0..METERS_MAX + 5).map(|number| Meter::named(number.to_string())));
        meters.iter().for_each(|meter| meter.count(2, true));
        assert_eq!(
            Meter::read_all()["(others)"],
            Usage { requests: 5, errors: 5, bytes_in: 10, bytes_out: 0 }
        );
        drop(meters);
        assert_eq!(Meter::of_token("new").name, "token new");
    }
}
