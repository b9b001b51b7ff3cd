//! Runs steps atomically, with the cheapest request that can do so.
//!
//! | keys | the steps only read | the steps may write |
//! | --- | --- | --- |
//! | one | a get | an overwrite, or an atomic update |
//! | several | a consistent read | a transaction |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_client::{AtomicKey, Client, Entries, Revision, Transaction, WallTime};

use crate::Gateway;
use crate::error::{Error, Result};
use crate::resp::Reply;
use crate::step::{Results, Step, apply_all, apply_leading};
use crate::view::View;

/// The keys of a `WATCH`, with the revisions that they had.
pub(crate) type Watched = BTreeMap<Bytes, Revision>;

/// The keys that a request fetches or changes.
pub(crate) struct Needs {
    pub(crate) keys: BTreeSet<Bytes>,
    /// The keys among them whose values do not matter.
    overwritten: BTreeSet<Bytes>,
    pub(crate) writes: bool,
}

impl Needs {
    pub(crate) fn of(steps: &[Arc<Step>], now: WallTime) -> Needs {
        let keys = BTreeSet::from_iter(steps.iter().flat_map(|step| step.keys.iter().cloned()));
        let mut overwritten = BTreeSet::new();
        if keys.len() > 1 && steps.iter().all(|step| step.action().is_some()) {
            overwritten.clone_from(&keys);
            let read = steps.iter().filter(|step| !step.overwrites(now)).flat_map(|step| &step.keys);
            read.for_each(|key| _ = overwritten.remove(key));
        }
        Needs { keys, overwritten, writes: steps.iter().any(|step| step.may_write()) }
    }

    pub(crate) fn transaction(self, client: &Client) -> Transaction {
        let wait = wait_for_replicas(client, &self.keys);
        client.transaction(self.keys).overwriting(self.overwritten).wait_for_owners(wait)
    }
}

/// A request does not wait for replicas that have been down for a while. That would hold up the replies for all other
/// keys on the connection.
fn wait_for_replicas<'a>(client: &Client, keys: impl IntoIterator<Item = &'a Bytes>) -> Duration {
    if keys.into_iter().any(|key| client.is_quorum_down(key)) { Duration::ZERO } else { Duration::MAX }
}

pub(crate) fn atomic(client: &Client, key: &Bytes) -> AtomicKey {
    client.atomic(key).wait_for_owners(wait_for_replicas(client, [key]))
}

/// Runs an operation on each key by itself. No more are started after a failure, since each could wait for its whole deadline.
pub(crate) async fn on_each<T, F: Future<Output = Result<T>>>(
    client: &Client,
    keys: Vec<Bytes>,
    operation: impl Fn(AtomicKey) -> F,
) -> Result<Vec<T>> {
    let (has_failed, mut keys) = (&AtomicBool::new(false), keys.into_iter());
    let requests = std::iter::from_fn(|| {
        let running =
            operation(atomic(client, &keys.next().filter(|_| !has_failed.load(Ordering::Relaxed))?));
        Some(async move { running.await.inspect_err(|_| has_failed.store(true, Ordering::Relaxed)) })
    });
    client.batch(requests).await.into_iter().collect()
}

/// Lends the entries of an update or a transaction, of which there is at least one, to a view.
pub(crate) fn in_view<T>(entries: &mut Entries, function: impl Fn(&mut View) -> T) -> T {
    let now = entries.iter().next().map_or_default(|(_, entry)| entry.now());
    let mut view = View::new(std::mem::take(entries), now);
    let output = function(&mut view);
    *entries = view.entries;
    output
}

async fn request<T: Send + 'static>(
    client: &Client,
    needs: Needs,
    function: impl Fn(&mut View) -> T + Send + 'static,
) -> Result<T> {
    let Some(key) = needs.keys.first().cloned() else {
        return Ok(function(&mut View::new(Entries::default(), client.node_time())));
    };
    Ok(match (needs.keys.len(), needs.writes) {
        (1, false) => function(&mut match atomic(client, &key).get().await.map_err(Error::from) {
            Ok(entry) => View::new(Entries::from_iter([(key, entry)]), client.node_time()),
            Err(error) if error == Error::IS_A_MAP => View::of_map(key, client.node_time()),
            Err(error) => return Err(error),
        }),
        (1, true) => {
            let atomic = atomic(client, &key);
            let update = atomic.update(move |entry| {
                let mut entries = Entries::from_iter([(key.clone(), entry.clone())]);
                let output = in_view(&mut entries, &function);
                std::mem::swap(entry, &mut entries[&key]);
                output
            });
            update.await?
        }
        (count, false) => {
            let read = client.get_many(&needs.keys).wait_for_owners(wait_for_replicas(client, &needs.keys));
            let readings = Box::pin(read.deadline(client.transaction_deadline(count)).consistent()).await?;
            function(&mut View::of_readings(&readings, client.node_time()))
        }
        (_, true) => {
            let function = move |entries: &mut Entries| Ok::<_, Error>(in_view(entries, &function));
            Box::pin(needs.transaction(client).run(function)).await?
        }
    })
}

/// Runs a single `SET` without reading its key. Returns `None` for any other steps.
async fn overwrite(gateway: &Gateway, steps: &[Arc<Step>]) -> Option<Result<Reply>> {
    let [step] = steps else { return None };
    let (value, ttl) = step.as_overwrite(gateway.client.node_time())?;
    if value.len() > gateway.value_limit.bytes() {
        return Some(Err(Error::VALUE_TOO_LARGE));
    }
    Some(
        atomic(&gateway.client, &step.keys[0]).set(value, ttl).await.map(|()| Reply::OK).map_err(Error::from),
    )
}

/// Runs independent steps on one key together, and returns the replies to the [leading](apply_leading) ones. The others
/// have had no effect.
pub(crate) async fn run_leading(gateway: &Gateway, steps: Vec<Arc<Step>>, is_first: bool) -> Vec<Reply> {
    if let Some(result) = overwrite(gateway, &steps).await {
        return vec![result.into()];
    }
    let (client, count, limit) = (&gateway.client, steps.len(), gateway.value_limit.bytes());
    // The most common request needs no view.
    if let ([step], true) = (&steps[..], is_first)
        && let Some(read) = step.as_read()
    {
        let entry = atomic(client, &step.keys[0]).get().await;
        return vec![entry.map_err(Error::from).and_then(|entry| read(&entry)).into()];
    }
    let needs = Needs::of(&steps, client.node_time());
    let function = move |view: &mut View| apply_leading(&steps, view, limit, is_first);
    let replies = Box::pin(request(client, needs, function)).await;
    replies.unwrap_or_else(|error| vec![Reply::Error(error); count])
}

/// Runs all steps at one instant, and returns their results, or `None` if a watched key may have changed.
///
/// If a script has asked for keys that were not fetched, everything runs again with the keys that it has used.
pub(crate) async fn run(gateway: &Gateway, steps: &[Arc<Step>], watched: Watched) -> Result<Option<Results>> {
    const UNSETTLED: Error = Error::fixed(
        "NOTAPPLIED the script asked for other keys in each run until the deadline, so nothing was changed",
    );
    if watched.is_empty()
        && let Some(result) = overwrite(gateway, steps).await
    {
        return Ok(Some(vec![Ok(result?)]));
    }
    let (client, limit, started) = (&gateway.client, gateway.value_limit.bytes(), Instant::now());
    let mut needs = Needs::of(steps, client.node_time());
    // Only a request that may write finds revisions.
    let writes = needs.writes || !watched.is_empty();
    let shared = Arc::new((steps.to_vec(), watched));
    loop {
        needs.writes = writes;
        needs.keys.extend(shared.1.keys().cloned());
        needs.overwritten.retain(|key| !shared.1.contains_key(key));
        let shared = Arc::clone(&shared);
        let function = move |view: &mut View| {
            let (steps, watched) = &*shared;
            if !watched.iter().all(|(key, revision)| view.entries[key].is_unchanged_since(*revision)) {
                return Ok(None);
            }
            view.half_read.extend(watched.keys().cloned());
            apply_all(steps, view, limit).map(Some).ok_or_else(|| std::mem::take(&mut view.touched))
        };
        let keys = match request(client, needs, function).await? {
            Ok(results) => return Ok(results),
            Err(touched) if started.elapsed() > client.transaction_deadline(touched.len()) => {
                return Err(UNSETTLED);
            }
            Err(touched) => touched,
        };
        needs = Needs { keys, overwritten: BTreeSet::new(), writes };
    }
}
