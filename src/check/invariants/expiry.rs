//! Invariant 27: a committed value is visible until it expires, and never afterwards.
//!
//! Every read of a value with a TTL is checked, unless most clocks disagree or have stepped since the write.

use std::time::Duration;

use bytes::Bytes;
use starling_core::time::Moment;

use super::super::history::{ExpiringValue, History};
use super::{Invariant, Violation, seconds};

/// The maximum error of a node's clock and a client's estimate of it together, in runs that use TTLs.
pub(super) const CLOCKS_WITHIN: Duration = Duration::from_millis(1_500);

/// Whether an operation on the key that ran from `from` to `to` must treat a value as expired.
pub(super) fn must_have_expired(
    history: &History,
    key: &Bytes,
    expires: Moment,
    (from, to): (Moment, Moment),
) -> bool {
    from > expires + CLOCKS_WITHIN && !history.may_quorum_lag(key, from, to)
}

/// Checks every read of a value with a TTL. Each such key is written only once.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let wrong = |value: &ExpiringValue| {
        // The stored expiry time does not depend on the client, so it is checked much more precisely.
        let (stored, error) = (value.stored_expiry, history.clock_error);
        first_wrong_read(history, value, value.started + value.ttl, CLOCKS_WITHIN)
            .or_else(|| first_wrong_read(history, value, stored?, error?))
    };
    history.expiring.iter().filter_map(wrong).collect()
}

fn first_wrong_read(
    history: &History,
    value: &ExpiringValue,
    expires: Moment,
    error: Duration,
) -> Option<Violation> {
    let is_wrong = |(invoked, ended, is_found): &&(Moment, Moment, bool)| {
        let is_committed = value.committed.is_some_and(|committed| committed < *invoked);
        match is_found {
            _ if !history.is_time_steady(&value.key, value.started, *ended) => false,
            true => *invoked > expires + error,
            false => is_committed && *ended + error < expires,
        }
    };
    let (invoked, ended, is_found) = value.reads.iter().find(is_wrong)?;
    let evidence = format!(
        "the value expires at {}, but a read between {} and {} {}",
        seconds(expires),
        seconds(*invoked),
        seconds(*ended),
        if *is_found { "returned it" } else { "found nothing" }
    );
    Some(Violation::of_key(Invariant::Expiry, &value.key, (value.started, *ended), evidence))
}

#[cfg(test)]
mod tests {
    use starling_core::ring::slot::Slot;

    use super::*;

    #[test]
    fn lagging_quorum_excuses_only_its_own_keys_and_period() {
        let second = |number: u64| Moment(number * 1_000_000);
        let lagging_quorums = vec![([Slot::of_key(b"k")].into_iter().collect(), second(10), second(12))];
        let history = History { lagging_quorums, ..History::default() };
        let is_gone = |key: &'static str, at| {
            must_have_expired(&history, &key.into(), second(1), (second(at), second(at)))
        };
        assert_eq!([9, 11, 13].map(|at| is_gone("k", at)), [true, false, true]);
        assert!(is_gone("other", 11));
    }

    #[test]
    fn reports_value_that_expires_too_early_or_too_late() {
        let second = |number: u64| Moment(number * 1_000_000);
        let violations = |committed, at: u64, is_found| {
            let value = ExpiringValue {
                stored_expiry: None,
                key: "k".into(),
                started: second(0),
                ttl: Duration::from_secs(10),
                committed,
                reads: vec![(second(at), second(at), is_found)],
            };
            check(&History { expiring: vec![value], ..History::default() }).len()
        };
        let committed = Some(second(1));
        assert_eq!([violations(committed, 5, true), violations(committed, 5, false)], [0, 1]);
        assert_eq!([violations(committed, 15, true), violations(committed, 15, false)], [1, 0]);
        assert_eq!(
            [violations(committed, 10, true), violations(committed, 10, false)],
            [0, 0],
            "within the allowed clock skew"
        );
        assert_eq!([violations(None, 5, false), violations(None, 15, true)], [0, 1]);
    }

    #[test]
    fn stored_expiry_time_is_checked_to_within_the_clock_error() {
        let ms = |ms: u64| Moment(ms * 1_000);
        let is_wrong = |read_at, is_found| {
            let value = ExpiringValue {
                key: "k".into(),
                started: ms(0),
                ttl: Duration::from_secs(5),
                stored_expiry: Some(ms(5_100)),
                committed: Some(ms(10)),
                reads: vec![(ms(read_at), ms(read_at), is_found)],
            };
            let clock_error = Some(Duration::from_millis(10));
            !check(&History { expiring: vec![value], clock_error, ..History::default() }).is_empty()
        };
        assert_eq!([is_wrong(5_089, false), is_wrong(5_090, false)], [true, false]);
        assert_eq!([is_wrong(5_110, true), is_wrong(5_111, true)], [false, true]);
    }
}
