//! Consistent reads: a state that several keys had at one instant, found without locks.
//!
//! A *pass* peeks at all keys. If two passes in a row find the same revisions and no lock, no key has changed between them.
//!
//! ```text
//! alice   ──100──────────100──▶
//! bob     ────20───────20─────▶
//!         pass 1    ▲   pass 2
//!                   the instant
//! ```
//!
//! The first pass is enough if the replicas [show](crate::positions) that no key has changed since the read began.
//!
//! One busy key is read with an ordinary get between two passes over the others. With more of them, the reader places a
//! [hold](super::hold), and repeats its passes. See `docs/design/transactions.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::TRANSACTION_KEYS_MAX;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, ListKeys, Problem, ReadMode};
use starling_core::wire::keys::{KEYS_MAX, KeyRange};
use starling_core::wire::transaction::Hold;

use super::hold::PlacedHold;
use super::list_keys;
use super::many::ManyReads;
use crate::cluster::Cluster;
use crate::error::ReadError;
use crate::options::CommonOptions;
use crate::results::reading::Reading;

const HOLD_MIN: Duration = Duration::from_millis(16);

/// A hold must last for the writes that have already started, and two more passes.
const HOLD_PASSES: u32 = 6;

/// A slower listing could miss a key: GC can remove a tombstone after 2 s, if its delete was a late retry.
const LISTING_TIME_MAX: Duration = Duration::from_secs(1);

/// The limit on the keys of a range together with its tombstones, which have to be read too.
const LISTED_MAX: usize = 5 * TRANSACTION_KEYS_MAX;

/// The readings of a pass. A key that was busy has no revision.
pub(crate) type Pass = BTreeMap<Bytes, Reading>;

/// Peeks at these keys.
pub(crate) async fn pass(
    cluster: &Arc<Cluster>,
    keys: Vec<Bytes>,
    options: CommonOptions,
) -> Result<Pass, ReadError> {
    Ok(by_key(ManyReads::all(cluster, keys, ReadMode::Peek, options).await?))
}

fn by_key(readings: Vec<Reading>) -> Pass {
    readings.into_iter().map(|reading| (reading.key().clone(), reading)).collect()
}

/// The keys of the later pass that may have changed since the earlier one.
pub(crate) fn changed(earlier: &Pass, later: &Pass) -> Vec<Bytes> {
    let is_same = |now: &Reading| {
        starling_core::planted!(RevisionsNotCompared => return now.revision.is_some());
        now.revision.is_some() && earlier.get(now.key()).is_some_and(|before| before.revision == now.revision)
    };
    later.values().filter(|reading| !is_same(reading)).map(|reading| reading.key().clone()).collect()
}

pub(crate) struct ConsistentRead<'a> {
    cluster: &'a Arc<Cluster>,
    options: CommonOptions,
    deadline: Moment,
    /// The latest hold, and its duration.
    hold: Option<(PlacedHold, Duration)>,
}

impl<'a> ConsistentRead<'a> {
    pub(crate) fn new(cluster: &'a Arc<Cluster>, options: CommonOptions) -> ConsistentRead<'a> {
        ConsistentRead { cluster, options, deadline: cluster.now() + options.deadline, hold: None }
    }

    /// Returns one reading for each of `wanted`, in the same order.
    pub(crate) async fn of_keys(mut self, wanted: &[Bytes]) -> Result<Vec<Reading>, ReadError> {
        let (first, is_enough) = self.first_pass(wanted.to_vec()).await?;
        if is_enough {
            return Ok(first);
        }
        let mut earlier = by_key(first);
        let keys = Vec::from_iter(earlier.keys().cloned());
        let found = loop {
            let began = self.cluster.now();
            let later = self.pass(keys.clone()).await?;
            let (failed, pass_time) = (changed(&earlier, &later), self.cluster.now().since(began));
            starling_core::planted!(SeveralBusyKeysGot if failed.len() > 1 => break later.into_values().chain(ManyReads::all(self.cluster, failed, ReadMode::Values, self.options()?).await?).map(|reading| (reading.key().clone(), reading)).collect());
            match &failed[..] {
                [] => break later,
                [busy] if let Some(found) = self.around_get(busy, &later).await? => break found,
                _ => {}
            }
            self.renew_hold(failed, pass_time, |cluster, duration| {
                PlacedHold::on_keys(cluster, &keys, duration)
            })
            .await?;
            earlier = later;
        };
        Ok(wanted.iter().filter_map(|key| found.get(key).cloned()).collect())
    }

    /// Makes at most two passes. Returns the readings of the keys that have not changed between them, and the other keys.
    pub(crate) async fn of_steady_keys(
        self,
        keys: Vec<Bytes>,
    ) -> Result<(Vec<Reading>, Vec<Bytes>), ReadError> {
        let (first, is_enough) = self.first_pass(keys.clone()).await?;
        if is_enough {
            return Ok((first, Vec::new()));
        }
        let mut later = self.pass(keys).await?;
        let failed = changed(&by_key(first), &later);
        failed.iter().for_each(|key| _ = later.remove(key));
        Ok((later.into_values().collect(), failed))
    }

    /// Also returns whether no key has changed since the read began.
    async fn first_pass(&self, keys: Vec<Bytes>) -> Result<(Vec<Reading>, bool), ReadError> {
        let began = self.cluster.positions.now();
        let first = ManyReads::all(self.cluster, keys, ReadMode::Peek, self.options()?).await?;
        let is_enough =
            first.iter().all(|reading| reading.unchanged_since.is_some_and(|since| since <= began));
        Ok((first, is_enough))
    }

    /// Reads the only busy key with a get, which gives the instant, provided that the others have not changed by then.
    async fn around_get(&self, busy: &Bytes, before: &Pass) -> Result<Option<Pass>, ReadError> {
        let got = ManyReads::all(self.cluster, vec![busy.clone()], ReadMode::Values, self.options()?).await?;
        let mut after = self.pass(before.keys().filter(|key| *key != busy).cloned().collect()).await?;
        let is_steady = changed(before, &after).is_empty();
        starling_core::planted!(BusyKeyAfterThePasses => return Ok(Some(before.clone().into_iter().chain([(busy.clone(), got[0].clone())]).collect())));
        after.extend(got.into_iter().map(|reading| (busy.clone(), reading)));
        Ok(is_steady.then_some(after))
    }

    /// Lists the range before each pass. A key that the second listing omits was absent when that listing began.
    pub(crate) async fn of_range(mut self, range: KeyRange) -> Result<Vec<Reading>, ReadError> {
        let mut earlier = self.pass(self.list(range.clone()).await?).await?;
        loop {
            let began = self.cluster.now();
            let keys = self.list(range.clone()).await?;
            let is_listed_in_time = self.cluster.now().since(began) <= LISTING_TIME_MAX;
            let later = self.pass(keys).await?;
            if later.values().filter(|reading| !reading.is_absent()).count() > TRANSACTION_KEYS_MAX {
                return Err(too_many_keys(&format!("{TRANSACTION_KEYS_MAX} keys")));
            }
            let (failed, pass_time) = (changed(&earlier, &later), self.cluster.now().since(began));
            if failed.is_empty() && is_listed_in_time {
                return Ok(range.walk(later.into_values()).filter(|reading| !reading.is_absent()).collect());
            }
            let place = |cluster: &_, duration| PlacedHold::on_range(cluster, range.clone(), false, duration);
            self.renew_hold(failed, pass_time, place).await?;
            earlier = later;
        }
    }

    /// Lists tombstones too, or a key that is deleted during the listing would seem to have been absent before it.
    async fn list(&self, mut range: KeyRange) -> Result<Vec<Bytes>, ReadError> {
        let (mut keys, mut decided) = (Vec::new(), 0);
        loop {
            let ask = ListKeys {
                range: range.clone(),
                keys_max: KEYS_MAX,
                judges_expiry: true,
                r: Level::Majority,
                includes_deleted: true,
            };
            starling_core::planted!(ListingsOmitTombstones => let ask = ListKeys { includes_deleted: false, ..ask });
            let page = list_keys(self.cluster, ask, self.options()?).await?;
            decided += page.keys.len().saturating_sub(page.undecided.len());
            keys.extend(page.keys);
            match page.through {
                _ if decided > TRANSACTION_KEYS_MAX => {
                    return Err(too_many_keys(&format!("{TRANSACTION_KEYS_MAX} keys")));
                }
                _ if keys.len() > LISTED_MAX => {
                    return Err(too_many_keys(&format!(
                        "{LISTED_MAX} keys, counting those deleted in the last minutes"
                    )));
                }
                Some(last) => range = range.after(&last),
                None => return Ok(keys),
            }
        }
    }

    /// Places a hold, unless the last one is still in force.
    async fn renew_hold(
        &mut self,
        failed: Vec<Bytes>,
        pass_time: Duration,
        place: impl FnOnce(&Arc<Cluster>, Duration) -> PlacedHold,
    ) -> Result<(), ReadError> {
        let duration = match &self.hold {
            None => {
                PlacedHold::await_turn(self.cluster, self.deadline).await;
                HOLD_MIN
            }
            Some((hold, _)) if !hold.has_expired() => return Ok(()),
            Some((_, duration)) => {
                // Unlike a peek, a get outlasts a dead client's lock, and finishes an abandoned ballot.
                ManyReads::all(self.cluster, failed, ReadMode::Values, self.options()?).await?;
                *duration * 2
            }
        };
        let duration = duration.max(pass_time * HOLD_PASSES).min(Hold::DURATION_MAX);
        self.hold = Some((place(self.cluster, duration), duration));
        Ok(())
    }

    async fn pass(&self, keys: Vec<Bytes>) -> Result<Pass, ReadError> {
        pass(self.cluster, keys, self.options()?).await
    }

    /// The options for the next request, unless the time is up.
    fn options(&self) -> Result<CommonOptions, ReadError> {
        let deadline = self.deadline.since(self.cluster.now());
        if deadline.is_zero() {
            let message = "timed out waiting for a moment in which none of the keys changes; try again with a longer \
                           deadline, or fewer keys";
            return Err(ReadError::Unavailable(Problem::new(Code::Timeout, message)));
        }
        Ok(CommonOptions { deadline, ..self.options })
    }
}

fn too_many_keys(limit: &str) -> ReadError {
    let message = format!("a consistent listing may have at most {limit}; list a narrower range");
    ReadError::Refused(Problem::new(Code::BadRequest, message))
}
