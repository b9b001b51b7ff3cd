//! Exports keys in key order, with each transaction wholly or not at all.
//!
//! | output | how [rereads] correct it |
//! | --- | --- |
//! | a JSON file | the file is rewritten |
//! | any other, if the cluster has had transactions | the scan waits in a temporary file |
//! | any other | they cannot; after the cluster's first transaction, a file starts over and a pipe fails |
//!
//! An export with r=one is [not corrected](crate::available).

mod entry;
mod partial;
mod spool;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{future, stream};
use starling_client::{Client, DecisionTracker, List};
use starling_core::ring::slot_set::SlotSet;
use starling_text as text;

pub use self::entry::Format;
use self::entry::{Entry, Kind};
use self::partial::Cursor;
use self::spool::Spool;
use crate::available::AvailableScan;
use crate::rereads::{self, Corrections, Rereads, Stopped};
use crate::{Error, NAMED_KEYS_MAX, Progress, files};

/// Large writes let the kernel fill its page cache with fewer allocations.
const BUFFER_BYTES: usize = 256 << 10;

/// Progress is reported once per this many keys.
const PROGRESS_KEYS: usize = 1_000;

/// The options of an export.
#[derive(Clone)]
pub struct Exporter<'a> {
    pub client: &'a Client,
    pub prefix: &'a str,
    /// Export only keys that sort after this one.
    pub after: Option<Bytes>,
    /// Export only keys for which this returns true.
    pub filter: &'a dyn Fn(&Bytes) -> bool,
    pub format: Format<'a>,
    /// Whether to leave out all but the newest of a key's siblings.
    pub newest: bool,
    /// Whether to read each key from one replica, and leave out the slots that have none. Such an export cannot be resumed.
    pub is_r_one: bool,
    /// How long to keep retrying when keys cannot be read.
    pub patience: Duration,
    pub progress: &'a dyn Progress,
}

/// The counts of a finished export.
#[derive(Default)]
pub struct Summary {
    pub keys: u64,
    /// Exported keys that have siblings.
    pub conflicts: u64,
    /// Keys that were skipped because they are leases.
    pub leases: u64,
    /// Keys that the format cannot represent.
    pub skipped: u64,
    /// The slots of which keys may be missing.
    pub unread_slots: SlotSet,
}

impl Summary {
    fn counts_of(&mut self, kind: Kind) -> [Option<&mut u64>; 2] {
        match kind {
            Kind::Absent => [None, None],
            Kind::Lease => [Some(&mut self.leases), None],
            Kind::Skipped => [Some(&mut self.skipped), None],
            Kind::Single => [Some(&mut self.keys), None],
            Kind::Siblings => [Some(&mut self.keys), Some(&mut self.conflicts)],
        }
    }
}

/// How far an attempt has come.
#[derive(Default)]
struct Scanned {
    summary: Summary,
    last: Option<Bytes>,
}

impl Exporter<'_> {
    /// Whether any key of the export matches. Reads no values.
    pub fn has_key(&self, matches: impl Fn(&Bytes) -> bool) -> Result<bool, Error> {
        if self.is_r_one {
            let mut has_key = false;
            let listed = self.available().keys(|keys| {
                has_key |= keys.iter().any(|key| (self.filter)(key) && matches(key));
                Ok(())
            });
            return listed
                .map(|_| has_key)
                .map_err(|stopped| explain(stopped, Path::new(""), &Scanned::default(), ""));
        }
        for (key, count) in stream::block_on(self.list(self.after.as_ref()).keys()).zip(1..) {
            let key = key.map_err(|error| Error::Failed(format!("cannot list the keys: {error}")))?;
            if (self.filter)(&key) && matches(&key) {
                return Ok(true);
            }
            if count % PROGRESS_KEYS == 0 {
                self.progress.status(format!("{count} keys listed"));
            }
        }
        Ok(false)
    }

    /// Exports to `PATH.partial`, and renames that file to `PATH` when it is complete. With `resume`,
    /// continues an existing partial file.
    pub fn to_file(&self, path: &Path, resume: bool) -> Result<Summary, Error> {
        let (partial, mut scanned) = (files::partial(path), Scanned::default());
        let is_json = !matches!(self.format, Format::Custom { .. });
        let written = rereads::starting_over(self.progress, |is_first| {
            scanned = Scanned::default();
            if resume
                && is_first
                && let Some((exporter, file, tracker)) = self.resume(&partial, &mut scanned)?
            {
                return exporter.write_json(&partial, file, tracker, &mut scanned);
            }
            let file = partial::create(&partial).map_err(|error| cannot("create", &partial, error))?;
            if self.is_r_one {
                let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
                self.write_available(&mut out, &mut scanned.summary)?;
                return Ok(sync(out)?);
            }
            let mut tracker = self.track()?;
            if is_json {
                self.cursor(&tracker).save(&partial)?;
                return self.write_json(&partial, file, tracker, &mut scanned);
            }
            let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
            match is_first && !tracker.has_transactions() {
                true => self.write_directly(&mut out, &mut tracker, &mut scanned)?,
                false => self.write_spooled(&mut out, files::folder_of(path), &mut tracker, &mut scanned)?,
            }
            Ok(sync(out)?)
        });
        let advice =
            if is_json && !self.is_r_one { " To continue, repeat the command with --resume." } else { "" };
        written.map_err(|stopped| explain(stopped, &partial, &scanned, advice))?;
        files::complete(path).map_err(|error| cannot("rename", &partial, error))?;
        Cursor::remove(&partial);
        Ok(scanned.summary)
    }

    /// Writes to a stream, with one call of `write_all` per key.
    pub fn to_stream(&self, out: &mut dyn Write) -> Result<Summary, Error> {
        let (dir, mut scanned, mut advice) = (std::env::temp_dir(), Scanned::default(), String::new());
        let written = rereads::starting_over(self.progress, |_| {
            scanned = Scanned::default();
            if self.is_r_one {
                return self.write_available(out, &mut scanned.summary);
            }
            let mut tracker = self.track()?;
            if tracker.has_transactions() {
                return self.write_spooled(out, &dir, &mut tracker, &mut scanned);
            }
            let written = self.write_directly(out, &mut tracker, &mut scanned);
            // Two outputs could split a transaction between them.
            let last = scanned.last.as_ref().filter(|_| !tracker.has_transactions());
            if let Some(last) = last.and_then(|last| text::word(last, false)) {
                advice = format!(" To continue, add --after {last}.");
            }
            written.map_err(|stopped| match stopped {
                Stopped::MustStartOver(why) => Stopped::Other(Error::Failed(format!(
                    "the export may hold only part of a transaction: {why}. Discard the output, and repeat the command"
                ))),
                stopped => stopped,
            })
        });
        written.map_err(|stopped| match stopped {
            Stopped::Disk(error) => Error::Failed(format!(
                "cannot keep the export in {} until it is complete: {error}. Set TMPDIR to another directory, or \
                 export to a file",
                dir.display()
            )),
            stopped => explain(stopped, &dir, &scanned, &advice),
        })?;
        Ok(scanned.summary)
    }

    /// Reopens the export in a partial file. Returns `None` if there is none.
    fn resume(
        &self,
        partial: &Path,
        scanned: &mut Scanned,
    ) -> Result<Option<(Self, File, DecisionTracker)>, Stopped> {
        let (file, last) = partial::reopen(partial).map_err(|error| cannot("resume", partial, error))?;
        if last.is_none() {
            return Ok(None);
        }
        let cursor = Cursor::load(partial).filter(|cursor| cursor.tracker.prefix() == self.prefix.as_bytes());
        let Cursor { after, tracker } = cursor.ok_or_else(|| {
            Stopped::MustStartOver(format!("{} has no cursor file for this prefix", partial.display()))
        })?;
        let tracker = future::block_on(self.client.resume_tracking(tracker, self.patience))?;
        scanned.last = last;
        Ok(Some((Exporter { after, ..self.clone() }, file, tracker)))
    }

    fn write_json(
        &self,
        partial: &Path,
        file: File,
        mut tracker: DecisionTracker,
        scanned: &mut Scanned,
    ) -> Result<(), Stopped> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let result = self.scan(&mut tracker, scanned, |_, entry| Ok(out.write_all(entry.output())?));
        // If this fails, the earlier cursor is still valid. It is only more likely to have expired.
        let _ = self.cursor(&tracker).save(partial);
        result?;
        out.flush()?;
        if let Some(corrections) = self.reread(files::folder_of(partial), &mut tracker)? {
            let (lines, file) = partial::rewrite(partial)?;
            out = BufWriter::with_capacity(BUFFER_BYTES, file);
            self.merge(lines, Some(&corrections), &mut out, &mut scanned.summary)?;
        }
        Ok(sync(out)?)
    }

    fn write_directly(
        &self,
        out: &mut dyn Write,
        tracker: &mut DecisionTracker,
        scanned: &mut Scanned,
    ) -> Result<(), Stopped> {
        self.scan(tracker, scanned, |_, entry| out.write_all(entry.output()).map_err(unwritten))?;
        out.flush().map_err(unwritten)?;
        match rereads::next_wanted(tracker, &|key| self.is_wanted(key))? {
            Some(_) => {
                Err(Stopped::MustStartOver("the cluster's first transaction has run meanwhile".to_owned()))
            }
            None => Ok(()),
        }
    }

    fn write_available(&self, out: &mut dyn Write, summary: &mut Summary) -> Result<(), Stopped> {
        let unread_slots = self.available().values(self.filter, |reading| {
            let entry = Entry::of(reading, self.format, self.newest);
            self.count(reading.key(), &entry, summary);
            if summary.keys.is_multiple_of(PROGRESS_KEYS as u64) {
                self.progress.status(format!("{} keys", summary.keys));
            }
            out.write_all(entry.output()).map_err(unwritten)
        })?;
        summary.unread_slots = unread_slots;
        out.flush().map_err(unwritten)
    }

    fn available(&self) -> AvailableScan<'_> {
        AvailableScan {
            client: self.client,
            prefix: self.prefix,
            after: self.after.clone(),
            patience: self.patience,
        }
    }

    /// Writes nothing to `out` until the export is complete.
    fn write_spooled(
        &self,
        out: &mut dyn Write,
        dir: &Path,
        tracker: &mut DecisionTracker,
        scanned: &mut Scanned,
    ) -> Result<(), Stopped> {
        let format = match self.format {
            Format::Custom { standalone, .. } => Format::Custom { next: standalone, standalone },
            json => json,
        };
        let (exporter, mut spool) = (Exporter { format, ..self.clone() }, Spool::create(dir)?);
        exporter.scan(tracker, scanned, |key, entry| Ok(spool.push(key, entry)?))?;
        let corrections = exporter.reread(dir, tracker)?;
        self.merge(spool.into_entries()?, corrections.as_ref(), out, &mut scanned.summary)
    }

    /// Reads the keys after the last one that has been scanned.
    fn scan(
        &self,
        tracker: &mut DecisionTracker,
        Scanned { summary, last }: &mut Scanned,
        mut on_entry: impl FnMut(&Bytes, &Entry) -> Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        let readings = self.list(last.as_ref().or(self.after.as_ref())).values_where(self.filter);
        rereads::following(tracker, |check| {
            for (count, reading) in stream::block_on(readings).enumerate() {
                let reading = reading?;
                if count % PROGRESS_KEYS == 0 {
                    self.progress.status(format!("{} keys", summary.keys));
                    check()?;
                }
                let (key, entry) =
                    (last.insert(reading.key().clone()), Entry::of(&reading, self.format, self.newest));
                self.count(key, &entry, summary);
                on_entry(key, &entry)?;
            }
            Ok(())
        })
    }

    fn reread(&self, dir: &Path, tracker: &mut DecisionTracker) -> Result<Option<Corrections>, Stopped> {
        let Exporter { client, patience, progress, format, newest, .. } = *self;
        let is_wanted = &|key: &Bytes| self.is_wanted(key);
        let encode = &|reading: &_| Entry::of(reading, format, newest).to_bytes();
        Rereads { client, patience, dir, is_wanted, encode, progress }.run(tracker)
    }

    /// Writes a scan with its corrections, and corrects its counts too.
    fn merge(
        &self,
        scanned: impl Iterator<Item = io::Result<(Bytes, Entry)>>,
        corrections: Option<&Corrections>,
        out: &mut dyn Write,
        summary: &mut Summary,
    ) -> Result<(), Stopped> {
        rereads::merge(scanned.map(|entry| Ok(entry?)), corrections, |key, old, new| {
            let (old_kind, new) =
                (old.as_ref().map_or(Kind::Absent, |old| old.kind), new.map(Entry::from_bytes).transpose()?);
            if let Some(new) = new.as_ref().filter(|new| new.kind != old_kind) {
                // A resumed export has not counted its earlier lines.
                summary
                    .counts_of(old_kind)
                    .into_iter()
                    .flatten()
                    .for_each(|count| *count = count.saturating_sub(1));
                self.count(key, new, summary);
            }
            new.or(old).map_or(Ok(()), |entry| out.write_all(entry.output()).map_err(unwritten))
        })?;
        out.flush().map_err(unwritten)
    }

    fn count(&self, key: &Bytes, entry: &Entry, summary: &mut Summary) {
        summary.counts_of(entry.kind).into_iter().flatten().for_each(|count| *count += 1);
        if entry.kind == Kind::Skipped && summary.skipped <= NAMED_KEYS_MAX {
            let why = String::from_utf8_lossy(&entry.text);
            self.progress.note(&format!("skipped {}: {why}", text::shown(key, false)));
        }
    }

    fn is_wanted(&self, key: &Bytes) -> bool {
        self.after.as_ref().is_none_or(|after| key > after) && (self.filter)(key)
    }

    fn track(&self) -> Result<DecisionTracker, Stopped> {
        rereads::track(self.client, self.prefix, self.patience)
    }

    fn cursor(&self, tracker: &DecisionTracker) -> Cursor {
        Cursor { after: self.after.clone(), tracker: tracker.state().clone() }
    }

    fn list(&self, after: Option<&Bytes>) -> List {
        after.into_iter().fold(self.client.list(self.prefix).deadline(self.patience), List::after)
    }
}

fn sync(out: BufWriter<File>) -> io::Result<()> {
    out.into_inner()?.sync_all()
}

fn cannot(what: &str, path: &Path, error: io::Error) -> Error {
    Error::Failed(format!("cannot {what} {}: {error}", path.display()))
}

fn unwritten(error: io::Error) -> Stopped {
    Stopped::Other(Error::Failed(format!("cannot write the export: {error}")))
}

/// The error for an export to `path`. `advice` says how to continue it.
fn explain(stopped: Stopped, path: &Path, scanned: &Scanned, advice: &str) -> Error {
    let failed = format!("the export failed after {} keys", scanned.summary.keys);
    match stopped {
        Stopped::MustStartOver(why) => {
            Error::Failed(format!("{failed}: {why}. Try again when the nodes are stable."))
        }
        Stopped::Unread(why) => Error::Failed(format!("{failed}: {why}.{advice}")),
        Stopped::Disk(error) => cannot("write", path, error),
        Stopped::Other(error) => error,
    }
}
