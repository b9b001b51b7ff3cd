//! Corrects a scan with the keys that transactions have written meanwhile, so that it holds each of them wholly or not at
//! all. The client's [`DecisionTracker`] chooses the keys.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{self, block_on};
use futures_lite::stream;
use starling_client::{Client, DecisionTracker, ReadError, Reading, TrackerError};

use crate::{Error, Progress};

/// How often a job scans before it gives up.
const SCANS_MAX: u32 = 3;

/// Why a scan has no result.
#[derive(Debug)]
pub(crate) enum Stopped {
    /// The scan may hold part of a transaction, but a new one may succeed.
    MustStartOver(String),
    Unread(String),
    Disk(io::Error),
    Other(Error),
}

impl From<TrackerError> for Stopped {
    fn from(error: TrackerError) -> Stopped {
        match error {
            TrackerError::Lost => Stopped::MustStartOver(error.to_string()),
            TrackerError::Busy => Stopped::Unread(format!(
                "{error}; raise --patience, or try again when there are fewer of them"
            )),
            TrackerError::Unread(error) => error.into(),
        }
    }
}

impl From<ReadError> for Stopped {
    fn from(error: ReadError) -> Stopped {
        Stopped::Unread(error.to_string())
    }
}

impl From<io::Error> for Stopped {
    fn from(error: io::Error) -> Stopped {
        Stopped::Disk(error)
    }
}

impl From<Error> for Stopped {
    fn from(error: Error) -> Stopped {
        Stopped::Other(error)
    }
}

/// Starts to track transactions. That is a scan's first request that needs majorities.
pub(crate) fn track(client: &Client, prefix: &str, patience: Duration) -> Result<DecisionTracker, Stopped> {
    block_on(client.track_decisions(prefix, patience)).map_err(|error| match error {
        ReadError::Unavailable(problem) => Stopped::Unread(format!(
            "{problem}. If those nodes are gone for good, --r one saves what is left"
        )),
        refused => refused.into(),
    })
}

/// Repeats a job while it must start over, a few times at most. Its argument says whether this is the first attempt.
pub(crate) fn starting_over<T>(
    progress: &dyn Progress,
    mut job: impl FnMut(bool) -> Result<T, Stopped>,
) -> Result<T, Stopped> {
    let mut result = job(true);
    for _ in 1..SCANS_MAX {
        let Err(Stopped::MustStartOver(why)) = &result else { break };
        progress.note(&format!("warning: {why}; starting over"));
        result = job(false);
    }
    result
}

/// Runs `read` while another thread polls. `read` gets a check that fails once its result has become useless.
pub(crate) fn following<T>(
    tracker: &mut DecisionTracker,
    read: impl FnOnce(&dyn Fn() -> Result<(), TrackerError>) -> T,
) -> T {
    std::thread::scope(|scope| {
        let (_running, ended) = async_std::channel::bounded::<()>(1);
        let poller = scope.spawn(move || {
            block_on(future::or(tracker.follow(), async {
                let _ = ended.recv().await;
            }));
        });
        read(&|| if poller.is_finished() { Err(TrackerError::Lost) } else { Ok(()) })
    })
}

/// The rereads that follow a scan.
pub(crate) struct Rereads<'a> {
    pub(crate) client: &'a Client,
    pub(crate) patience: Duration,
    /// The directory for the temporary file.
    pub(crate) dir: &'a Path,
    pub(crate) is_wanted: &'a dyn Fn(&Bytes) -> bool,
    pub(crate) encode: &'a dyn Fn(&Reading) -> Vec<u8>,
    pub(crate) progress: &'a dyn Progress,
}

/// The last reading of each key that was read again. The keys are in memory, and the readings in a file without a name.
pub(crate) struct Corrections {
    file: File,
    /// The offset and length of each key's encoded reading.
    places: BTreeMap<Bytes, (u64, usize)>,
    end: u64,
}

impl Rereads<'_> {
    /// Returns `None` if the scan needs no correction.
    pub(crate) fn run(&self, tracker: &mut DecisionTracker) -> Result<Option<Corrections>, Stopped> {
        let mut corrections = None;
        while let Some(keys) = next_wanted(tracker, self.is_wanted)? {
            self.progress.status(format!("reading {} keys again that transactions have changed", keys.len()));
            let corrections = match &mut corrections {
                Some(corrections) => corrections,
                none => none.insert(Corrections::new(self.dir)?),
            };
            following(tracker, |check| {
                for reading in stream::block_on(self.client.get_many(keys).deadline(self.patience).stream()) {
                    let reading = reading?;
                    corrections.insert(reading.key(), &(self.encode)(&reading))?;
                    check()?;
                }
                Ok::<_, Stopped>(())
            })?;
        }
        Ok(corrections)
    }
}

/// The next keys to read again, or `None` if the scan is done.
pub(crate) fn next_wanted(
    tracker: &mut DecisionTracker,
    is_wanted: &dyn Fn(&Bytes) -> bool,
) -> Result<Option<Vec<Bytes>>, TrackerError> {
    let mut keys = block_on(tracker.next_rereads())?.unwrap_or_default();
    keys.retain(is_wanted);
    Ok(Some(keys).filter(|keys| !keys.is_empty()))
}

impl Corrections {
    fn new(dir: &Path) -> io::Result<Corrections> {
        Ok(Corrections { file: tempfile::tempfile_in(dir)?, places: BTreeMap::new(), end: 0 })
    }

    fn insert(&mut self, key: &Bytes, encoded: &[u8]) -> io::Result<()> {
        self.file.write_all_at(encoded, self.end)?;
        self.places.insert(key.clone(), (self.end, encoded.len()));
        self.end += encoded.len() as u64;
        Ok(())
    }
}

/// Joins a scan, which is in key order, with its corrections. Calls `on_key` for each key that either of them has.
pub(crate) fn merge<T>(
    scanned: impl Iterator<Item = Result<(Bytes, T), Stopped>>,
    corrections: Option<&Corrections>,
    mut on_key: impl FnMut(&Bytes, Option<T>, Option<Vec<u8>>) -> Result<(), Stopped>,
) -> Result<(), Stopped> {
    let read = |(file, &(offset, length)): (&File, &(u64, usize))| {
        let mut encoded = vec![0; length];
        file.read_exact_at(&mut encoded, offset).map(|()| encoded)
    };
    let mut corrected = corrections
        .into_iter()
        .flat_map(|Corrections { file, places, .. }| {
            places.iter().map(move |(key, place)| (key, (file, place)))
        })
        .peekable();
    for entry in scanned {
        let (key, old) = entry?;
        while let Some((earlier, place)) = corrected.next_if(|(next, _)| **next < key) {
            on_key(earlier, None, Some(read(place)?))?;
        }
        let new = corrected.next_if(|(next, _)| **next == key).map(|(_, place)| read(place)).transpose()?;
        on_key(&key, Some(old), new)?;
    }
    corrected.try_for_each(|(key, place)| on_key(key, None, Some(read(place)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_pairs_each_key_with_its_last_correction() {
        let mut corrections = Corrections::new(&std::env::temp_dir()).unwrap();
        for (key, value) in [("d", "early"), ("a", "1"), ("c", "2"), ("f", "3"), ("d", "late")] {
            corrections.insert(&key.into(), value.as_bytes()).unwrap();
        }
        let (scanned, mut merged) = (["b", "d", "e"].map(|key| Ok((Bytes::from(key), "old"))), Vec::new());
        merge(scanned.into_iter(), Some(&corrections), |key, old, new| {
            let parts = [&key[..], old.unwrap_or("-").as_bytes(), new.as_deref().unwrap_or(b"-")].join(&b' ');
            merged.push(String::from_utf8(parts).unwrap());
            Ok(())
        })
        .unwrap();
        assert_eq!(merged, ["a - 1", "b old -", "c - 2", "d old late", "e old -", "f - 3"]);
    }
}
