//! Rate limiting for a node's background repair work.

use std::time::Duration;

use starling_core::config::AntiEntropyConfig;
use starling_core::time::Moment;

use crate::client_load::ClientLoad;

/// Listing this many keys costs as much as reading and sending one record.
pub const LISTED_PER_KEY: u64 = 32;

/// The maximum burst, expressed as time at the current rate. It is short because the node does nothing else
/// during a burst.
pub(crate) const BURST: Duration = Duration::from_millis(4);

/// A timer that fires later than this indicates that the node or its machine is busy.
const LATE: Duration = Duration::from_millis(4);

/// A timer that fires within this delay is on time. Timers are no more precise than that.
const IN_TIME: Duration = Duration::from_millis(2);

/// The minimum rate, in thousandths of the configured rate, so that repair never stops.
const EASE_MIN: u64 = 50;

/// How much the rate recovers with each on-time timer, in thousandths of the configured rate.
const EASE_STEP: u64 = 25;

/// A lowered rate ends once no timer has measured the load for this long. Only hint replay, anti-entropy and
/// rebuilds report their timers, so tombstone GC would otherwise be left with whatever rate they ended on.
const EASE_LASTS: Duration = Duration::from_secs(5);

/// A node counts as copying slots for this long after it has sent or received a page.
const COPYING_LASTS: Duration = Duration::from_secs(1);

/// The GC credit for a write, in reads of its record. The driver reads a register four times to remove it, and
/// also scans its slot.
const GC_READS_PER_WRITE: u64 = 6;

/// A record counts as one more read for each multiple of this size.
const GC_BYTES_PER_READ: u64 = 4 << 10;

/// The most GC credit that can be saved up, so that a mass expiry is still collected at the configured rate.
const GC_CREDIT_MAX: u64 = 1 << 17;

/// An adaptive rate limiter shared by all repair work: hint replay, read repair, anti-entropy, rebuilds,
/// tombstone GC and scrubbing. It has two token buckets, one for bytes and one for keys, and backs off in
/// favour of clients.
///
/// Work is charged afterwards, so a bucket can go into debt. The next step waits on a timer until the debt is
/// paid. The delay with which that timer fires shows how long a client request would currently have to wait.
/// A late timer halves the rate, and on-time timers raise it slowly (additive increase, multiplicative
/// decrease; Chiu and Jain, 1989).
///
/// While a node copies slots, the rate is higher if it receives few requests. Timer delays cannot measure that
/// load, because a CPU-bound copy never waits on a timer.
#[derive(Clone, Debug)]
pub struct RepairBudget {
    bytes: TokenBucket,
    keys: TokenBucket,
    at: Moment,
    ease_per_mille: u64,
    last_wakeup: Moment,
    idle_speedup: u64,
    clients: ClientLoad,
    copying_until: Moment,
    read_repairs: ReadRepairs,
    bytes_charged: u64,
    /// See [`credit_gc`](RepairBudget::credit_gc).
    gc_credit: u64,
}

/// Counts of stale replicas found by reads since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadRepairs {
    /// Stale replicas that were repaired, including those that were missing a deletion.
    pub done: u64,
    /// Stale replicas that were left to anti-entropy because the budget was exhausted.
    pub left: u64,
}

/// A token bucket. The balance is in millionths of a token: the product of a rate per second and microseconds.
#[derive(Clone, Debug)]
struct TokenBucket {
    per_second: u64,
    balance: i64,
}

impl TokenBucket {
    fn new(per_second: u64) -> TokenBucket {
        TokenBucket { per_second: per_second.max(1), balance: 0 }
    }

    fn rate(&self, per_mille: u64) -> u64 {
        (self.per_second.saturating_mul(per_mille) / 1_000).max(1)
    }

    fn earn(&mut self, span: Duration, per_mille: u64) {
        let rate = self.rate(per_mille);
        let earned = rate.saturating_mul(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
        let most = rate.saturating_mul(BURST.as_micros() as u64);
        let balance = self.balance.saturating_add(i64::try_from(earned).unwrap_or(i64::MAX));
        self.balance = balance.min(i64::try_from(most).unwrap_or(i64::MAX));
    }

    fn spend(&mut self, count: u64) {
        let millionths = i64::try_from(count.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        self.balance = self.balance.saturating_sub(millionths);
    }

    /// How long until the debt is paid.
    fn debt(&self, per_mille: u64) -> Duration {
        Duration::from_micros(self.balance.min(0).unsigned_abs().div_ceil(self.rate(per_mille)))
    }
}

impl RepairBudget {
    /// Creates a budget with both buckets at zero.
    #[must_use]
    pub fn new(config: &AntiEntropyConfig) -> RepairBudget {
        RepairBudget {
            bytes: TokenBucket::new(config.bytes_per_second),
            keys: TokenBucket::new(config.keys_per_second),
            at: Moment::default(),
            ease_per_mille: 1_000,
            last_wakeup: Moment::default(),
            idle_speedup: config.idle_speedup,
            clients: ClientLoad::default(),
            copying_until: Moment::default(),
            read_repairs: ReadRepairs::default(),
            bytes_charged: 0,
            gc_credit: 0,
        }
    }

    /// Changes the configured rates.
    pub fn set_rates(&mut self, now: Moment, config: &AntiEntropyConfig) {
        self.settle(now);
        self.bytes.per_second = config.bytes_per_second.max(1);
        self.keys.per_second = config.keys_per_second.max(1);
        self.idle_speedup = config.idle_speedup;
    }

    /// Reports requests from clients, or from the nodes that coordinate them.
    pub fn on_requests(&mut self, now: Moment, requests: u64) {
        self.clients.add(now, requests);
    }

    /// Reports that this node is about to send or has received a page of a join or a rebuild.
    pub fn on_copying(&mut self, now: Moment) {
        self.settle(now);
        self.copying_until = now + COPYING_LASTS;
    }

    /// The time that copying this much should take, whatever other repair is running.
    #[must_use]
    pub fn time_to_copy(&self, keys: u64, bytes: u64) -> Duration {
        let micros =
            |count: u64, bucket: &TokenBucket| count * 1_000_000 / bucket.rate(self.speedup_per_mille());
        Duration::from_micros(micros(keys, &self.keys).max(micros(bytes, &self.bytes)))
    }

    /// Charges records and bytes that were sent.
    pub fn charge(&mut self, now: Moment, keys: u64, bytes: u64) {
        self.reserve(now, keys, bytes);
        self.bytes_charged += bytes;
    }

    /// Sets budget aside for records that have been requested.
    pub fn reserve(&mut self, now: Moment, keys: u64, bytes: u64) {
        self.settle(now);
        self.keys.spend(keys);
        self.bytes.spend(bytes);
    }

    /// Returns a reservation, once the real cost has been charged.
    pub fn release(&mut self, keys: u64, bytes: u64) {
        for (bucket, count) in [(&mut self.keys, keys), (&mut self.bytes, bytes)] {
            bucket.balance = bucket.balance.saturating_add_unsigned(count.saturating_mul(1_000_000));
        }
    }

    /// Charges listed keys, at a fraction of a record each.
    pub fn charge_listing(&mut self, now: Moment, keys: u64) {
        self.settle(now);
        self.keys.balance = self.keys.balance.saturating_sub(
            i64::try_from(keys.saturating_mul(1_000_000) / LISTED_PER_KEY).unwrap_or(i64::MAX),
        );
    }

    /// Reports a write whose record GC will have to remove. It earns GC enough *credit* to remove one such record
    /// outside the budget, so GC keeps pace with any rate of writes.
    pub fn credit_gc(&mut self, record_bytes: u64) {
        let earned = GC_READS_PER_WRITE * (1 + record_bytes / GC_BYTES_PER_READ);
        self.gc_credit = (self.gc_credit + earned).min(GC_CREDIT_MAX);
    }

    /// Charges records that GC has read: to its credit if that is enough, and otherwise to the budget.
    pub fn charge_gc(&mut self, now: Moment, keys: u64, bytes: u64) {
        let reads = keys + bytes / GC_BYTES_PER_READ;
        if reads > self.gc_credit {
            self.charge(now, keys, bytes);
        }
        self.gc_credit = self.gc_credit.saturating_sub(reads);
    }

    /// Like [`available_at`](RepairBudget::available_at), but GC does not wait while it has credit.
    #[must_use]
    pub fn available_for_gc_at(&mut self, now: Moment) -> Moment {
        if self.gc_credit > 0 { now } else { self.available_at(now) }
    }

    /// Charges one read repair. Returns false if the budget is in debt, in which case anti-entropy repairs
    /// the replica later. Read repairs are not queued: each would hold a whole record in memory, and another
    /// read may repair the key first.
    ///
    /// The write-back of an atomic read is not charged, because a client is waiting for it.
    pub fn charge_read_repair(&mut self, now: Moment, bytes: u64) -> bool {
        if self.available_at(now) > now {
            self.read_repairs.left += 1;
            return false;
        }
        self.charge(now, 1, bytes);
        self.read_repairs.done += 1;
        true
    }

    /// Counts of stale replicas found by reads.
    #[must_use]
    pub fn read_repairs(&self) -> ReadRepairs {
        self.read_repairs
    }

    /// Bytes charged since the node started.
    #[must_use]
    pub fn bytes_charged(&self) -> u64 {
        self.bytes_charged
    }

    /// The current rates, in records per second and bytes per second.
    #[must_use]
    pub fn rates(&self) -> (u64, u64) {
        (self.keys.rate(self.rate_per_mille()), self.bytes.rate(self.rate_per_mille()))
    }

    /// The earliest time at which the next repair step may start.
    #[must_use]
    pub fn available_at(&mut self, now: Moment) -> Moment {
        self.settle(now);
        let per_mille = self.rate_per_mille();
        now + self.bytes.debt(per_mille).max(self.keys.debt(per_mille))
    }

    /// Adjusts the rate after a timer that was due at `due` has fired.
    pub fn on_wakeup(&mut self, now: Moment, due: Moment) {
        self.settle(now);
        self.last_wakeup = now;
        let late = now.since(due);
        if late > LATE {
            self.ease_per_mille = (self.ease_per_mille / 2).max(EASE_MIN);
        } else if late <= IN_TIME {
            self.ease_per_mille = (self.ease_per_mille + EASE_STEP).min(1_000);
        }
    }

    /// The backoff factor in thousandths: 1,000 unless timers have been late.
    #[must_use]
    pub fn ease_per_mille(&self) -> u64 {
        self.ease_per_mille
    }

    fn speedup_per_mille(&self) -> u64 {
        let extra = if self.at < self.copying_until { self.idle_speedup.saturating_sub(1) } else { 0 };
        1_000 + extra * self.clients.idle_per_mille(self.at)
    }

    /// The current rate in thousandths of the configured rate.
    fn rate_per_mille(&self) -> u64 {
        self.ease_per_mille * self.speedup_per_mille() / 1_000
    }

    fn settle(&mut self, now: Moment) {
        let span = now.since(self.at);
        self.at = self.at.max(now);
        self.bytes.earn(span, self.rate_per_mille());
        self.keys.earn(span, self.rate_per_mille());
        if now.since(self.last_wakeup) > EASE_LASTS {
            self.ease_per_mille = 1_000;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger() -> RepairBudget {
        let config = AntiEntropyConfig {
            keys_per_second: 1_000,
            bytes_per_second: 1_000_000,
            ..AntiEntropyConfig::default()
        };
        RepairBudget::new(&config)
    }

    #[test]
    fn work_per_second_stays_within_the_rate() {
        for (keys, bytes, done_in_a_second) in [(10, 0, 100..=101), (1, 50_000, 20..=21)] {
            let mut ledger = ledger();
            let (mut now, mut pieces) = (Moment(5_000_000), 0);
            let end = now + Duration::from_secs(1);
            while now < end {
                ledger.charge(now, keys, bytes);
                pieces += 1;
                now = ledger.available_at(now);
            }
            assert!(done_in_a_second.contains(&pieces), "{pieces}");
        }
    }

    #[test]
    fn gc_keeps_pace_with_writes_while_the_budget_is_overdrawn_but_cannot_save_much() {
        let (mut budget, now) = (ledger(), Moment(5_000_000));
        budget.charge(now, 1_000, 0);
        let paid_at = budget.available_at(now);
        for _ in 0..GC_CREDIT_MAX {
            budget.credit_gc(10_000);
            assert_eq!(budget.available_for_gc_at(now), now);
            budget.charge_gc(now, 4, 40_000);
        }
        assert_eq!(budget.available_at(now), paid_at);
        budget.charge_gc(now, GC_CREDIT_MAX + 1, 0);
        assert!(budget.available_for_gc_at(now) > paid_at);
    }

    #[test]
    fn read_repairs_beyond_the_budget_are_skipped() {
        let mut ledger = ledger();
        let mut now = Moment(5_000_000);
        let end = now + Duration::from_secs(1);
        while now < end {
            ledger.charge_read_repair(now, 10);
            now = now + Duration::from_micros(100);
        }
        let ReadRepairs { done, left } = ledger.read_repairs();
        assert!((1_000..=1_010).contains(&done), "{done}");
        assert_eq!(done + left, 10_000);
        // Other repair work has exhausted the budget, so read repair is skipped.
        ledger.charge(now, 0, 2_000_000);
        assert!(!ledger.charge_read_repair(now, 10));
    }

    #[test]
    fn a_listing_costs_a_fraction_of_a_record() {
        let mut ledger = ledger();
        let now = Moment(5_000_000);
        ledger.charge_listing(now, 1_000 * LISTED_PER_KEY);
        let wait = ledger.available_at(now).since(now);
        assert!((990..=1_000).contains(&wait.as_millis()), "{wait:?}");
    }

    #[test]
    fn late_wakeups_lower_the_rate_to_a_floor_and_timely_wakeups_restore_it() {
        let mut ledger = ledger();
        let wait = |ledger: &RepairBudget| {
            let mut ledger = ledger.clone();
            ledger.charge(Moment(9_000_000), 100, 0);
            ledger.available_at(Moment(9_000_000)).since(Moment(9_000_000))
        };
        let before = wait(&ledger);
        let (late, due) = (Moment(8_000_000), Moment(7_990_000));
        ledger.on_wakeup(late, due);
        assert_eq!(ledger.ease_per_mille(), 500);
        (0..20).for_each(|_| ledger.on_wakeup(late, due));
        assert_eq!(ledger.ease_per_mille(), EASE_MIN);
        assert!(wait(&ledger) > before * 15);
        (0..100).for_each(|_| ledger.on_wakeup(late, late));
        assert_eq!(ledger.ease_per_mille(), 1_000);
    }

    #[test]
    fn rate_rises_only_while_an_idle_node_copies() {
        let (mut budget, now) = (ledger(), Moment(5_000_000));
        budget.on_copying(now);
        assert_eq!(budget.rates(), (8_000, 8_000_000));
        budget.on_requests(now, 1_000);
        assert_eq!(budget.rates(), (1_000, 1_000_000));
        for (after, keys_per_second) in [(COPYING_LASTS / 2, 8_000), (COPYING_LASTS, 1_000)] {
            budget.charge(now + after, 1, 0);
            assert_eq!(budget.rates().0, keys_per_second);
        }
    }

    #[test]
    fn extreme_rates_do_not_overflow() {
        for rate in [1, i64::MAX as u64, u64::MAX] {
            let config =
                AntiEntropyConfig { keys_per_second: rate, bytes_per_second: rate, ..Default::default() };
            let (mut budget, now) = (RepairBudget::new(&config), Moment(5_000_000));
            budget.on_copying(now);
            budget.charge(now, 64, 1 << 20);
            assert_eq!(budget.available_at(now) > now, rate == 1);
        }
    }

    #[test]
    fn lowered_rate_does_not_outlive_the_work_that_measured_it() {
        let mut budget = RepairBudget::new(&AntiEntropyConfig::default());
        let late = Moment::default() + 2 * LATE;
        budget.on_wakeup(late, Moment::default());
        let eases = [EASE_LASTS / 2, 2 * EASE_LASTS].map(|after| {
            budget.charge(late + after, 1, 0);
            budget.ease_per_mille()
        });
        assert_eq!(eases, [500, 1_000]);
    }
}
