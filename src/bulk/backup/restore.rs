//! Restores a backup by writing its values as new writes, like any other client. If records were restored
//! with their original versions, every write or delete made since the backup would supersede them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, Code, Problem, Put, Reading};
use starling_core::causality::Item;
use starling_text as text;

use super::comparison::{Comparison, Pair};
use super::directory::{Chain, Directory};
use super::file::Header;
use super::new_keys::{self, Inserted};
use crate::batches::{Batches, sized};
use crate::leases::{HELD, is_saved_lease};
use crate::{Error, NAMED_KEYS_MAX, Progress, siblings};

/// The backup is read in batches of this many keys, which is enough for several rounds of bulk inserts.
const BATCH_KEYS_MAX: usize = 8_192;

/// The restore's action for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Equal,
    Added,
    Overwritten,
    Differing,
    Deleted,
    Extra,
    Expired,
    Lease,
    Refused,
}

/// The result of a restore.
pub struct Restored {
    pub number: u32,
    pub header: Header,
    counts: BTreeMap<Verdict, u64>,
}

impl Restored {
    /// The number of keys with this verdict.
    pub fn count(&self, verdict: Verdict) -> u64 {
        self.counts.get(&verdict).copied().unwrap_or(0)
    }
}

/// The options of a restore, including how to handle keys that differ from the backup.
pub struct RestoreOptions {
    pub dir: PathBuf,
    /// The backup to restore, if not the newest.
    pub number: Option<u32>,
    pub prefix: String,
    /// Whether to replace values that differ from the backup.
    pub overwrite: bool,
    /// Whether to delete keys that are not in the backup.
    pub prune: bool,
    /// Whether to prune even if the backup is of a different cluster.
    pub other_cluster: bool,
    pub dry_run: bool,
    /// How long to keep retrying when a key cannot be read or written.
    pub patience: Duration,
}

impl RestoreOptions {
    /// Restores the backup. `connect` is called only once the backup has been found.
    pub fn run<E: From<Error>>(
        &self,
        connect: impl FnOnce() -> Result<Client, E>,
        progress: &dyn Progress,
    ) -> Result<Restored, E> {
        let directory = Directory::open(&self.dir)?;
        let number = self.number.map_or_else(|| directory.newest(), Ok)?;
        let chain = directory.chain(number)?;
        let header = chain.header.clone();
        if self.prune && header.is_r_one {
            return Err(Error::Failed(format!(
                "backup {number} was read with --r one and may be missing keys, so nothing was changed: leave out --prune, \
                 or choose another backup with --number"
            ))
            .into());
        }
        // Use the narrower of the requested prefix and the backup's prefix, so that `--prune` does not delete
        // keys that the backup never covered.
        let prefix = match (&self.prefix, &header.prefix) {
            (narrow, wide) | (wide, narrow) if narrow.starts_with(wide) => narrow,
            _ => {
                return Err(Error::Failed(format!(
                    "the backup only contains keys with the prefix {:?}",
                    header.prefix
                ))
                .into());
            }
        };
        Ok(self.restore(&connect()?, &directory, number, chain, prefix, progress)?)
    }

    fn restore(
        &self,
        client: &Client,
        directory: &Directory,
        number: u32,
        mut chain: Chain,
        prefix: &str,
        progress: &dyn Progress,
    ) -> Result<Restored, Error> {
        let header = chain.header.clone();
        let cluster = block_on(client.topology()).map_err(Error::failed)?.cluster.map(|id| id.to_string());
        if self.prune && !self.dry_run && !self.other_cluster && cluster.as_ref() != Some(&header.cluster) {
            return Err(Error::failed(
                "the backup is of a different cluster; to prune this cluster anyway, add --other-cluster",
            ));
        }
        let mut all = 0;
        while let Some(record) = chain.next()? {
            all += u64::from(record.key.starts_with(prefix.as_bytes()));
            if all % 100 == 1 {
                progress.status(format!("verifying the backup: {all} keys"));
            }
        }
        if all == 0 && !self.prefix.is_empty() {
            return Err(Error::Failed(format!("the backup has no keys with the prefix {prefix:?}")));
        }
        let mut comparison = Comparison::new(client, prefix, self.patience, Some(directory.chain(number)?));
        let counts = thread::scope(|scope| {
            // Read the next batch while the previous one is written.
            let (sender, receiver) = sync_channel(0);
            scope.spawn(move || {
                while let Some(batch) = comparison.next_batch(BATCH_KEYS_MAX).transpose() {
                    let has_failed = batch.is_err();
                    if sender.send(batch).is_err() || has_failed {
                        break;
                    }
                }
            });
            self.restore_batches(client, &header, receiver.into_iter(), all, progress)
        })?;
        Ok(Restored { number, header, counts })
    }

    /// Returns how many keys got each verdict. `all` is the number of keys in the backup.
    fn restore_batches(
        &self,
        client: &Client,
        header: &Header,
        input: impl Iterator<Item = Result<Vec<Pair>, Error>>,
        all: u64,
        progress: &dyn Progress,
    ) -> Result<BTreeMap<Verdict, u64>, Error> {
        let (mut counts, mut done, mut batches) = (BTreeMap::<Verdict, u64>::new(), 0, Batches::new(client));
        for pairs in input {
            let pairs = pairs?;
            let inserted =
                if self.dry_run { vec![Inserted::No; pairs.len()] } else { new_keys::insert(client, &pairs) };
            let mut rest =
                Vec::from_iter(pairs.iter().zip(inserted).filter(|(_, inserted)| *inserted != Inserted::Yes));
            // An insert can be repeated only for a limited time.
            rest.sort_by_key(|(_, inserted)| *inserted == Inserted::No);
            let added = (pairs.len() - rest.len()) as u64;
            *counts.entry(Verdict::Added).or_default() += added;
            done += added;
            progress.status(format!("{done} of {all} keys"));
            for ((pair, _), result) in batches
                .results(&rest, |(pair, inserted)| self.read_and_restore(client, header, pair, inserted))
            {
                let key = || text::shown(&pair.key, false);
                let (verdict, note) = match result {
                    Ok(Verdict::Differing) => {
                        (Verdict::Differing, Some("differs from the backup".to_owned()))
                    }
                    Ok(Verdict::Lease) => (Verdict::Lease, Some("skipped as a lease".to_owned())),
                    Ok(verdict) => (verdict, None),
                    Err(problem) if is_about_key(&problem) => (Verdict::Refused, Some(problem.message)),
                    Err(problem) => {
                        return Err(Error::Failed(format!(
                            "stopped after {done} of {all} keys, at {}: {problem}. Run the same command \
                             again to finish the restore",
                            key()
                        )));
                    }
                };
                *counts.entry(verdict).or_default() += 1;
                done += u64::from(pair.saved.is_some());
                if let Some(note) = note.filter(|_| counts[&verdict] <= NAMED_KEYS_MAX) {
                    progress.note(&format!("{}: {note}", key()));
                }
                progress.status(format!("{done} of {all} keys"));
            }
        }
        Ok(counts)
    }

    /// Reads a key from the cluster and restores it. Also returns the size of the values that were read.
    async fn read_and_restore(
        &self,
        client: &Client,
        header: &Header,
        pair: &Pair,
        inserted: &Inserted,
    ) -> (Result<Verdict, Problem>, usize) {
        let attempt = async |inserted| match sized(client.get(&pair.key).deadline(self.patience)).await {
            (Ok(reading), size) => (self.restore_key(client, header, pair, inserted, &reading).await, size),
            (Err(error), size) => (Err(error.problem().clone()), size),
        };
        let first = match inserted {
            Inserted::MaybeReplaced(operation, context, value) => {
                let put = client.put_with(context, value.clone()).repeating(*operation);
                (siblings::write(put.deadline(self.patience)).await.map(|()| Verdict::Added), 0)
            }
            _ => attempt(inserted).await,
        };
        match first {
            (Err(problem), _) if problem.code == Code::OperationExpired && *inserted != Inserted::No => {
                attempt(&Inserted::No).await
            }
            result => result,
        }
    }

    async fn restore_key(
        &self,
        client: &Client,
        header: &Header,
        pair: &Pair,
        inserted: &Inserted,
        reading: &Reading,
    ) -> Result<Verdict, Problem> {
        let mut saved = pair.saved.clone().map_or_else(Vec::new, |record| record.values);
        saved.retain(|item| item.expires.is_none_or(|at| at > client.node_time()));
        if header.format == 1 && saved.iter().any(is_saved_lease) {
            return Ok(Verdict::Lease);
        }
        let (verdict, repetition) = match (self.verdict(pair, &saved, reading), inserted, &saved[..]) {
            // Even if the read has found the inserted value, a majority may not have it yet.
            (Verdict::Added | Verdict::Equal, Inserted::Maybe(operation), [item]) => (
                Verdict::Added,
                Some(client.put_with(reading.context(), item.value.clone()).repeating(*operation)),
            ),
            (verdict, ..) => (verdict, None),
        };
        // Leave a held lease alone. A lease that someone acquires after our read is safe too: acquiring it
        // makes the key a register (a CAS key), which rejects our write because its context is stale.
        if verdict != Verdict::Equal && reading.is_lease() {
            return if saved.is_empty() {
                Ok(Verdict::Lease)
            } else {
                Err(Problem::new(Code::BadRequest, HELD))
            };
        }
        let patiently = |put: Put| put.deadline(self.patience);
        match (verdict, repetition) {
            _ if self.dry_run => {}
            (_, Some(put)) => siblings::write(patiently(put)).await?,
            (Verdict::Added | Verdict::Overwritten, _) => {
                siblings::store(client, reading, &saved, patiently).await?
            }
            (Verdict::Deleted, _) if !reading.is_absent() => {
                siblings::write(patiently(client.delete_with(reading.context()))).await?;
            }
            _ => {}
        }
        Ok(verdict)
    }

    /// Decides what to do with a key. `saved` are its values in the backup that have not expired.
    fn verdict(&self, pair: &Pair, saved: &[Item], reading: &Reading) -> Verdict {
        match (saved.is_empty(), reading.is_absent()) {
            (true, true) if pair.saved.is_some() => Verdict::Expired,
            (true, _) if self.prune => Verdict::Deleted,
            (true, _) => Verdict::Extra,
            (false, true) => Verdict::Added,
            (false, false) if siblings::is_stored(reading, saved) => Verdict::Equal,
            (false, false) if self.overwrite => Verdict::Overwritten,
            (false, false) => Verdict::Differing,
        }
    }
}

/// Whether the error affects only one key, so that the restore can continue.
fn is_about_key(problem: &Problem) -> bool {
    use Code::{BadKey, BadRequest, ContextTooLong, RecordTooLarge, TooManySiblings, ValueTooLarge};
    matches!(
        problem.code,
        BadKey | BadRequest | ContextTooLong | RecordTooLarge | TooManySiblings | ValueTooLarge
    )
}
