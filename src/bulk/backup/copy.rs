//! Reads the keys of a cluster into a backup file.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_lite::stream;
use starling_client::{Client, TrackerError};
use starling_core::codec;
use starling_core::ring::slot_set::SlotSet;
use starling_text as text;

use super::comparison::Comparison;
use super::directory::Chain;
use super::file::{Header, Reader, Record, Summary, Writer};
use crate::available::AvailableScan;
use crate::batches::KEYS_MAX;
use crate::rereads::{self, Corrections, Rereads, Stopped};
use crate::{Error, Progress, files};

pub(super) struct Copier<'a> {
    pub(super) client: &'a Client,
    pub(super) patience: Duration,
    /// Opens the backup that the new one builds on, unless that is full.
    pub(super) base: &'a dyn Fn() -> Result<Option<Chain>, Error>,
    pub(super) header: &'a Header,
    pub(super) path: &'a Path,
    pub(super) progress: &'a dyn Progress,
}

impl Copier<'_> {
    /// The file gets its name only once it holds each transaction wholly or not at all.
    pub(super) fn run(&self) -> Result<Summary, Stopped> {
        let Copier { client, patience, header, path, progress, .. } = *self;
        let writer = Writer::create(path, header)?;
        let mut tracker = rereads::track(client, &header.prefix, patience)?;
        let mut summary = rereads::following(&mut tracker, |check| self.scan(writer, check))?;
        let encode = &|reading: &_| codec::encode(&Record::from(reading).values);
        let rereads =
            Rereads { client, patience, dir: files::folder_of(path), is_wanted: &|_| true, encode, progress };
        if let Some(corrections) = rereads.run(&mut tracker)? {
            summary = self.correct(summary.keys, &corrections)?;
        }
        files::complete(path)?;
        Ok(summary)
    }

    /// Like [`run`](Copier::run), but saves whatever single replicas have.
    pub(super) fn run_with_r_one(&self) -> Result<Summary, Stopped> {
        let Copier { client, patience, header, path, progress, .. } = *self;
        let (mut writer, mut keys) = (Writer::create(path, header)?, 0);
        let scan = AvailableScan { client, prefix: &header.prefix, after: None, patience };
        let unread = scan.values(&|_| true, |reading| {
            let record = Record::from(reading);
            keys += u64::from(!record.values.is_empty());
            if keys % KEYS_MAX as u64 == 0 {
                progress.status(format!("{keys} keys read"));
            }
            Ok(push_if_changed(&mut writer, &record, None)?)
        })?;
        let summary = writer.finish(keys, unread)?;
        files::complete(path)?;
        Ok(summary)
    }

    fn scan(
        &self,
        mut writer: Writer,
        check: &dyn Fn() -> Result<(), TrackerError>,
    ) -> Result<Summary, Stopped> {
        let mut comparison = Comparison::new(self.client, &self.header.prefix, self.patience, (self.base)()?);
        let mut keys = 0;
        while let Some(pairs) = comparison.next_batch(KEYS_MAX)? {
            let get = self.client.get_many(pairs.iter().map(|pair| &pair.key)).deadline(self.patience);
            for (pair, reading) in pairs.iter().zip(stream::block_on(get.stream())) {
                let unread = |error| format!("cannot read key {}: {error}", text::shown(&pair.key, false));
                let record = Record::from(&reading.map_err(unread).map_err(Stopped::Unread)?);
                keys += u64::from(!record.values.is_empty());
                push_if_changed(&mut writer, &record, pair.saved.as_ref())?;
            }
            self.progress.status(format!("{keys} keys read"));
            check()?;
        }
        Ok(writer.finish(keys, SlotSet::new())?)
    }

    /// Rewrites the file of a scan that has found this many keys.
    fn correct(&self, mut keys: u64, corrections: &Corrections) -> Result<Summary, Stopped> {
        let partial = files::partial(self.path);
        let (_, mut reader) = Reader::open(&partial)?;
        std::fs::remove_file(partial)?;
        let mut writer = Writer::create(self.path, self.header)?;
        let mut base = (self.base)()?;
        let mut next_saved = || base.as_mut().map_or(Ok(None), Chain::next);
        let mut saved = next_saved()?;
        let scanned = std::iter::from_fn(|| reader.next().transpose());
        let scanned = scanned.map(|record| Ok(record.map(|record| (record.key.clone(), record))?));
        rereads::merge(scanned, Some(corrections), |key, old, new| {
            let Some(new) = new else { return Ok(old.map_or(Ok(()), |old| writer.push(&old))?) };
            while saved.as_ref().is_some_and(|saved| saved.key < *key) {
                saved = next_saved()?;
            }
            let saved = saved.as_ref().filter(|saved| saved.key == *key);
            let record = Record { key: key.clone(), values: codec::decode(&new).map_err(io::Error::other)? };
            keys += u64::from(!record.values.is_empty());
            keys -= u64::from(old.as_ref().or(saved).is_some_and(|old| !old.values.is_empty()));
            Ok(push_if_changed(&mut writer, &record, saved)?)
        })?;
        Ok(writer.finish(keys, SlotSet::new())?)
    }
}

/// `saved` is the key's record in the base.
fn push_if_changed(writer: &mut Writer, record: &Record, saved: Option<&Record>) -> io::Result<()> {
    let present = Some(record).filter(|record| !record.values.is_empty());
    if present == saved { Ok(()) } else { writer.push(record) }
}
