//! The budget that all repair of a node shares: what it costs, and when the next step may begin.

use std::time::Duration;

use crate::protocol::config::ExchangeConfig;
use crate::protocol::time::Moment;

/// Listed keys that cost as much as one record that is read and sent.
pub const LISTED_PER_KEY: u64 = 32;

/// The largest saving, as time at the full rate: the node does nothing else while it is spent.
const BURST: Duration = Duration::from_millis(4);

/// A timer that fires later than this shows that the node or its machine is busy.
const LATE: Duration = Duration::from_millis(4);

/// A timer that fires within this is on time; timers are no more exact.
const IN_TIME: Duration = Duration::from_millis(2);

/// The lowest rate in thousandths, so that repair never stops.
const EASE_MIN: u64 = 50;

/// Thousandths by which the rate recovers with each timer that is on time.
const EASE_STEP: u64 = 25;

/// Limits all repair of a node (hints, read repair, exchanges, refills, reaping, the scrub) by two token buckets,
/// bytes and keys, and gives way to clients.
///
/// Work is charged after it was done, so a bucket may be in debt; the next step waits until it is not. The delay of
/// that timer tells how long a client's request would wait now: a late timer halves the rate, and timers on time
/// raise it slowly (additive increase, multiplicative decrease: Chiu and Jain, 1989).
#[derive(Clone, Debug)]
pub struct RepairBudget {
    bytes: TokenBucket,
    keys: TokenBucket,
    at: Moment,
    ease_per_mille: u64,
    read_repairs: ReadRepairs,
    bytes_charged: u64,
}

/// Replicas that reads found outdated, since the start of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadRepairs {
    /// Replicas that were sent what they lacked, deletions included.
    pub done: u64,
    /// Replicas that were left to the next exchange, because the budget was in debt.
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

    fn earn(&mut self, span: Duration, ease_per_mille: u64) {
        let rate = self.per_second.saturating_mul(ease_per_mille) / 1_000;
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
    fn debt(&self, ease_per_mille: u64) -> Duration {
        let rate = (self.per_second * ease_per_mille / 1_000).max(1);
        let owed = u64::try_from(-self.balance.min(0)).unwrap_or(0);
        Duration::from_micros(owed.div_ceil(rate))
    }
}

impl RepairBudget {
    /// A budget without debt or savings.
    #[must_use]
    pub fn new(config: &ExchangeConfig) -> RepairBudget {
        RepairBudget {
            bytes: TokenBucket::new(config.bytes_per_second),
            keys: TokenBucket::new(config.keys_per_second),
            at: Moment::default(),
            ease_per_mille: 1_000,
            read_repairs: ReadRepairs::default(),
            bytes_charged: 0,
        }
    }

    /// Takes other rates from now on.
    pub fn set_rates(&mut self, now: Moment, config: &ExchangeConfig) {
        self.settle(now);
        self.bytes.per_second = config.bytes_per_second.max(1);
        self.keys.per_second = config.keys_per_second.max(1);
    }

    /// Charges records and bytes that were sent.
    pub fn charge(&mut self, now: Moment, keys: u64, bytes: u64) {
        self.settle(now);
        self.keys.spend(keys);
        self.bytes.spend(bytes);
        self.bytes_charged += bytes;
    }

    /// Charges listed keys, at a fraction of a record each.
    pub fn charge_listing(&mut self, now: Moment, keys: u64) {
        self.settle(now);
        self.keys.balance = self.keys.balance.saturating_sub(
            i64::try_from(keys.saturating_mul(1_000_000) / LISTED_PER_KEY).unwrap_or(i64::MAX),
        );
    }

    /// Charges the repair of one outdated replica after a read. Returns false if the budget is in debt: then the next
    /// exchange repairs it. It does not wait, since a waiting repair would hold a whole record, and another read may
    /// repair the key first.
    pub fn charge_read_repair(&mut self, now: Moment, bytes: u64) -> bool {
        if self.available_at(now) > now {
            self.read_repairs.left += 1;
            return false;
        }
        self.charge(now, 1, bytes);
        self.read_repairs.done += 1;
        true
    }

    /// Replicas that reads found outdated.
    #[must_use]
    pub fn read_repairs(&self) -> ReadRepairs {
        self.read_repairs
    }

    /// Bytes charged since the start of the node.
    #[must_use]
    pub fn bytes_charged(&self) -> u64 {
        self.bytes_charged
    }

    /// Records and bytes per second that may be spent now.
    #[must_use]
    pub fn rates(&self) -> (u64, u64) {
        let eased = |budget: &TokenBucket| budget.per_second.saturating_mul(self.ease_per_mille) / 1_000;
        (eased(&self.keys), eased(&self.bytes))
    }

    /// When the next step may begin.
    #[must_use]
    pub fn available_at(&mut self, now: Moment) -> Moment {
        self.settle(now);
        let ease = self.ease_per_mille;
        now + self.bytes.debt(ease).max(self.keys.debt(ease))
    }

    /// Adjusts the rate after a timer that was due at `due` has fired.
    pub fn on_wakeup(&mut self, now: Moment, due: Moment) {
        self.settle(now);
        let late = now.since(due);
        if late > LATE {
            self.ease_per_mille = (self.ease_per_mille / 2).max(EASE_MIN);
        } else if late <= IN_TIME {
            self.ease_per_mille = (self.ease_per_mille + EASE_STEP).min(1_000);
        }
    }

    /// The current rate in thousandths of the configured one.
    #[must_use]
    pub fn ease_per_mille(&self) -> u64 {
        self.ease_per_mille
    }

    fn settle(&mut self, now: Moment) {
        let span = now.since(self.at);
        self.at = self.at.max(now);
        self.bytes.earn(span, self.ease_per_mille);
        self.keys.earn(span, self.ease_per_mille);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger() -> RepairBudget {
        let config = ExchangeConfig {
            keys_per_second: 1_000,
            bytes_per_second: 1_000_000,
            ..ExchangeConfig::default()
        };
        RepairBudget::new(&config)
    }

    #[test]
    fn over_a_second_no_more_is_done_than_the_rate_allows() {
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
    fn read_repairs_are_done_as_far_as_the_account_goes_and_left_beyond() {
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
        // Other repair has spent the budget: read repairs are left out.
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
    fn who_is_woken_late_slows_down_and_recovers_but_never_stops() {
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
}
