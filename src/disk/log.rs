//! The segmented write-ahead log: preallocated files, and one sync per *group* of entries (group commit).
//!
//! ```text
//! log/00000000000000000007.seg   closed; kept until the store has all of its entries
//! log/00000000000000000008.seg   current; zeros are written ahead of the log's end
//! log/00000000000000000003.spare no longer needed; will be recycled under a new generation
//! log/00000000000000000000.spare a new zero-filled file, if there is no other spare
//! ```
//!
//! Files are zero-filled in advance because a sync that must also persist a new file length or new blocks
//! costs a file system journal commit: 4 ms instead of 0.2 ms, measured on a busy machine. The zeros are
//! written in steps, so that neither the first write nor a new segment waits for a whole segment of them. A
//! recycled file needs no zeros.
//!
//! Each step of zeros in the current segment costs a journal commit too, and delays the groups queued behind
//! it. The next segment therefore comes from a *spare*, a file that is already allocated. If there is no old
//! segment to recycle as a spare, the log prepares a new file between groups, and grows it to match the used
//! length of the current segment. The new spare needs no sync until it becomes a segment.

mod segment_file;
pub(crate) mod sync_timer;
pub(crate) mod writer;

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use starling_core::id::Lsn;
use starling_storage::log::{Group, LogId, Scanner, SegmentName};
use starling_storage::replay::Replay;

use self::segment_file::{FILL_BYTES, SegmentFile};
use crate::error::{OpenError, is_out_of_space};
use crate::files::{if_exists, private, rewrite_file, sync_folder};

/// How far ahead of the log's end the idle writer keeps the segment zero-filled.
const FILL_AHEAD_BYTES: u64 = 4 << 20;

/// A new spare is written in steps of this size. A group that arrives during a step waits for it.
const SPARE_STEP_BYTES: u64 = 256 << 10;

/// The name of a new spare. No segment has generation zero.
const NEW_SPARE: &str = "00000000000000000000.spare";

/// How many files an idle log keeps for recycling.
const IDLE_SPARES: usize = 1;

/// How many closed segments are kept so that the next start can rebuild the change history for watches. Every
/// start of the node closes the current segment, however little it holds.
const HISTORY_SEGMENTS: usize = 2;

/// The log of one data directory. Owned by the writer thread.
///
/// Do not use it after an error. The state after a failed sync is unknown, and a retry would only hide that.
#[derive(Debug)]
pub(super) struct SegmentedLog {
    folder: PathBuf,
    log: LogId,
    segment_bytes: u64,
    current: Segment,
    closed: Vec<ClosedSegment>,
    spares: Vec<PathBuf>,
    /// The [`NEW_SPARE`] file while this process is writing it. During that time it is not listed in
    /// `spares`.
    new_spare: Option<SegmentFile>,
}

#[derive(Debug)]
struct Segment {
    generation: u64,
    path: PathBuf,
    file: SegmentFile,
    /// The last entry in the segment.
    last: Lsn,
    /// Whether the file's name and length may not be durable yet.
    is_new: bool,
    /// Whether a new spare may be written while this is the current segment. Cleared if writing one fails.
    prepares_successor: bool,
}

#[derive(Debug)]
struct ClosedSegment {
    path: PathBuf,
    last: Lsn,
}

/// The log as found at startup. Reading it changes nothing, so an untrusted directory is preserved for
/// investigation.
#[derive(Debug)]
pub(super) struct FoundLog {
    folder: PathBuf,
    log: LogId,
    generation: u64,
    end: Lsn,
    synced: Lsn,
    closed: Vec<ClosedSegment>,
    spares: Vec<PathBuf>,
}

impl FoundLog {
    /// Reads the log in `folder`, if there is one.
    pub(super) fn read(
        folder: &Path,
        log: LogId,
        history_bytes: u64,
    ) -> Result<(FoundLog, Replay), OpenError> {
        let failed = OpenError::io("list", folder);
        let (mut segments, mut spares) = (Vec::new(), Vec::new());
        for file in if_exists(fs::read_dir(folder)).map_err(failed)?.into_iter().flatten() {
            let path = file.map_err(failed)?.path();
            let generation =
                path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse().ok());
            match (generation, path.extension().and_then(|extension| extension.to_str())) {
                (Some(generation), Some("seg")) => segments.push((generation, path)),
                (Some(_), Some("spare")) => spares.push(path),
                _ => tracing::warn!(?path, "ignoring an unexpected file in the log directory"),
            }
        }
        segments.sort_unstable();
        let (mut scanner, mut closed, mut bytes) = (Scanner::new(log), Vec::new(), Vec::new());
        let read = |path: &Path, bytes: &mut Vec<u8>| {
            bytes.clear();
            File::open(path).and_then(|mut file| file.read_to_end(bytes)).map_err(OpenError::io("read", path))
        };
        for (generation, path) in &segments {
            read(path, &mut bytes)?;
            if scanner.segment(*generation, &bytes)? {
                closed.push(ClosedSegment { path: path.clone(), last: scanner.end() });
            } else {
                spares.push(path.clone());
            }
        }
        let mut replay = scanner.finish();
        replay.set_history_bytes(history_bytes);
        for (generation, path) in &segments {
            read(path, &mut bytes)?;
            replay.segment(*generation, &bytes)?;
        }
        let generation = segments.last().map_or(0, |(generation, _)| *generation);
        let (folder, end, synced) = (folder.to_owned(), replay.scan.end, replay.scan.synced);
        Ok((FoundLog { folder, log, generation, end, synced, closed, spares }, replay))
    }

    /// Syncs everything that was read, and starts a new segment with an end marker.
    ///
    /// Because every start begins a new segment, the bytes after a torn tail are never overwritten, and no
    /// later recovery can misinterpret them.
    ///
    /// A segment whose entries are not known to be synced is rewritten, since its last sync may have failed.
    pub(super) fn resume(mut self, segment_bytes: u64) -> io::Result<SegmentedLog> {
        private::create_dir(&self.folder)?;
        for closed in &self.closed {
            if closed.last > self.synced {
                rewrite_file(&closed.path)?;
            } else {
                File::open(&closed.path)?.sync_all()?;
            }
        }
        let spare = self.spares.pop();
        let current = Segment::create(&self.folder, self.generation + 1, segment_bytes, spare, self.end)?;
        let FoundLog { folder, log, closed, spares, .. } = self;
        let mut log = SegmentedLog { folder, log, segment_bytes, current, closed, spares, new_spare: None };
        log.release_spares()?;
        log.append(Group::end_marker(self.end))?;
        // The log's directory itself may be new.
        log.folder.parent().map_or(Ok(()), sync_folder)?;
        Ok(log)
    }
}

impl SegmentedLog {
    /// Writes and syncs a group. When this returns, the group survives a power failure.
    pub(super) fn append(&mut self, group: Group) -> io::Result<()> {
        let length = group.len() as u64;
        if length > self.current.file.room() {
            self.roll(length)?;
        }
        let through = group.through();
        let name = SegmentName { log: self.log, generation: self.current.generation };
        let segment = &mut self.current;
        segment.file.append(group.len(), |bytes| group.finish_into(name, bytes))?;
        segment.last = through;
        if segment.is_new {
            segment.file.file().sync_all()?;
            sync_folder(&self.folder)?;
            segment.is_new = false;
        } else {
            segment.file.file().sync_data()?;
        }
        Ok(())
    }

    /// Writes and syncs a block beyond the log's end. A sync alone might not reach the device.
    pub(super) fn probe(&mut self) -> io::Result<()> {
        match self.current.file.zero_next_block() {
            // A copy-on-write file system needs space even for this.
            Err(error) if is_out_of_space(&error) => Ok(()),
            written => written.and_then(|()| self.current.file.file().sync_data()),
        }
    }

    /// Writes one step of zeros, to the current segment if it is running low and otherwise to a new spare.
    /// Returns whether there was anything to do.
    pub(super) fn fill_ahead(&mut self) -> io::Result<bool> {
        let segment = &mut self.current.file;
        match segment.fill_ahead(FILL_AHEAD_BYTES, FILL_BYTES) {
            Ok(true) => segment.file().sync_data().map(|()| true),
            Ok(false) => self.fill_new_spare().or_else(|error| self.give_up_new_spare(&error)),
            // Not fatal, since nothing is lost. If the disk stays full, writing a group will fail.
            Err(error) if is_out_of_space(&error) => self.give_up_new_spare(&error),
            failed => failed,
        }
    }

    /// Deletes the new spare after an error. The log works without a spare, and may need the disk space.
    fn give_up_new_spare(&mut self, error: &io::Error) -> io::Result<bool> {
        if std::mem::take(&mut self.current.prepares_successor) {
            tracing::warn!(%error, "cannot preallocate the next log segment");
            self.take_new_spare().map_or(Ok(()), fs::remove_file)?;
        }
        Ok(false)
    }

    /// Extends the new spare by one step, if a spare is needed and is still shorter than the used part of the
    /// current segment. No spare is prepared until the current segment holds at least [`SPARE_STEP_BYTES`] of
    /// entries.
    fn fill_new_spare(&mut self) -> io::Result<bool> {
        let wanted = self.current.file.len();
        if wanted < SPARE_STEP_BYTES || !self.spares.is_empty() || !self.current.prepares_successor {
            return Ok(false);
        }
        let spare = match &mut self.new_spare {
            Some(spare) => spare,
            none => {
                let file = private::file().create(true).truncate(true).open(self.folder.join(NEW_SPARE))?;
                none.insert(SegmentFile::new(file, self.segment_bytes)?)
            }
        };
        spare.fill_ahead(wanted, SPARE_STEP_BYTES)
    }

    /// Stops writing the new spare, and returns its path.
    fn take_new_spare(&mut self) -> Option<PathBuf> {
        self.new_spare.take().map(|_| self.folder.join(NEW_SPARE))
    }

    /// Frees the segments that have no entry after `low_water`, the LSN up to which the store is durable.
    /// Their files are kept for recycling, because the same load will need as many again before the next
    /// checkpoint.
    ///
    /// Watches may still need the entries after `history_floor`. A segment with such entries is not freed if
    /// it is among the [`HISTORY_SEGMENTS`] newest closed segments.
    pub(super) fn free(&mut self, low_water: Lsn, history_floor: Lsn) -> io::Result<()> {
        // Free segments oldest first and without gaps, so that a crash leaves no hole in the log.
        let below = |position| self.closed.iter().take_while(|closed| closed.last <= position).count();
        let done = below(low_water)
            .min(below(history_floor).max(self.closed.len().saturating_sub(HISTORY_SEGMENTS)));
        for closed in self.closed.drain(..done) {
            let spare = closed.path.with_extension("spare");
            fs::rename(&closed.path, &spare)?;
            self.spares.push(spare);
            sync_folder(&self.folder)?;
        }
        // Even under a steady load, the number varies by one between checkpoints.
        self.keep_spares(done + 1)
    }

    /// Deletes the spares that an idle log does not need.
    pub(super) fn release_spares(&mut self) -> io::Result<()> {
        // A freed segment is already fully allocated, so it replaces the new spare.
        if !self.spares.is_empty() {
            self.take_new_spare().map_or(Ok(()), fs::remove_file)?;
        }
        self.keep_spares(IDLE_SPARES)
    }

    fn keep_spares(&mut self, count: usize) -> io::Result<()> {
        self.spares.drain(count.min(self.spares.len())..).try_for_each(fs::remove_file)
    }

    fn roll(&mut self, needed: u64) -> io::Result<()> {
        let capacity = self.segment_bytes.max(needed);
        let (generation, last) = (self.current.generation + 1, self.current.last);
        let spare = self.spares.pop().or_else(|| self.take_new_spare());
        let next = Segment::create(&self.folder, generation, capacity, spare, last)?;
        let full = std::mem::replace(&mut self.current, next);
        self.closed.push(ClosedSegment { path: full.path, last: full.last });
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn files(&self) -> (usize, usize) {
        (self.closed.len() + 1, self.spares.len())
    }
}

impl Segment {
    fn create(
        folder: &Path,
        generation: u64,
        capacity: u64,
        spare: Option<PathBuf>,
        last: Lsn,
    ) -> io::Result<Segment> {
        let path = folder.join(format!("{generation:020}.seg"));
        let file = match spare {
            Some(spare) => {
                fs::rename(spare, &path)?;
                private::file().open(&path)?
            }
            None => private::file().create_new(true).open(&path)?,
        };
        Ok(Segment {
            generation,
            path,
            file: SegmentFile::new(file, capacity)?,
            last,
            is_new: true,
            prepares_successor: true,
        })
    }
}

#[cfg(test)]
mod tests;
