//! The value log: append-only segment files that hold the bodies of records, as in WiscKey and Bitcask.
//!
//! ```text
//! STORE/values/0000000007   bodies, back to back
//! ```
//!
//! There is no framing. Each body's location is in its [header](crate::records::header) in sled, and the
//! record hash there is its checksum. A body is synced before sled refers to it, and is never overwritten.
//! Each run of the node starts a new segment, so a torn or failed write only leaves unreferenced bytes.
//! Adjacent bodies share sectors. We assume that a torn write preserves the bytes that it does not change.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use nix::sys::resource::{Resource, getrlimit};
use starling_core::wire::frame::LARGE_BYTES;

use crate::files::{files_in, if_exists, private, sync_folder};
use crate::os;
use crate::panics::lock;

/// The name of the value log's directory within a store.
pub(crate) const FOLDER: &str = "values";

/// Keeps offsets within 32 bits.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The segments that are kept open for reading may use a sixteenth of the process's file descriptors, within these bounds.
const OPEN_FILES_MIN: u64 = 64;
const OPEN_FILES_MAX: u64 = if cfg!(test) { 64 } else { 4_096 };

/// Limits the wasted I/O if a prefetched body is not read after all.
const PREFETCH_BYTES_MAX: u32 = 64 << 10;

/// The number of a segment, starting at 1.
pub(crate) type Segment = u32;

/// A range of bytes in the value log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) segment: Segment,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

impl Location {
    /// Removes the first `length` bytes from this range and returns their location.
    pub(crate) fn split_off(&mut self, length: u32) -> Location {
        let first = Location { length, ..*self };
        (self.offset, self.length) = (self.offset + length, self.length - length);
        first
    }
}

/// See the [module](self). Readers never wait for the writer.
#[derive(Debug)]
pub(crate) struct ValueLog {
    folder: PathBuf,
    segment_bytes: u64,
    /// A direct-mapped cache: a segment's number determines its index.
    open_files: Vec<Mutex<Option<OpenSegment>>>,
    writer: Mutex<Writer>,
}

type OpenSegment = (Segment, Arc<File>);

#[derive(Debug)]
struct Writer {
    lengths: BTreeMap<Segment, u64>,
    /// The highest number used so far.
    newest: Segment,
    /// The newest segment, if it still accepts appends.
    file: Option<File>,
}

impl ValueLog {
    /// Opens or creates the value log of the store in `store`.
    pub(crate) fn open(store: &Path, segment_bytes: u64) -> io::Result<ValueLog> {
        let folder = store.join(FOLDER);
        private::create_dir(&folder)?;
        folder.ancestors().take(3).try_for_each(sync_folder)?;
        let mut lengths = BTreeMap::new();
        for path in files_in(&folder)? {
            if let Some(segment) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) {
                lengths.insert(segment, path.metadata()?.len());
            }
        }
        let newest = lengths.keys().next_back().copied().unwrap_or_default();
        let open_files = (getrlimit(Resource::RLIMIT_NOFILE)?.0 / 16).clamp(OPEN_FILES_MIN, OPEN_FILES_MAX);
        Ok(ValueLog {
            folder,
            segment_bytes: segment_bytes.min(SEGMENT_BYTES_MAX),
            open_files: (0..open_files).map(|_| Mutex::default()).collect(),
            writer: Mutex::new(Writer { lengths, newest, file: None }),
        })
    }

    /// Reads a body, without verifying it. Returns `None` if its segment is missing or truncated.
    pub(crate) fn read(&self, location: Location) -> io::Result<Option<Vec<u8>>> {
        let mut body = vec![0; location.length as usize];
        Ok(self.read_into(location, &mut body)?.then_some(body))
    }

    /// Like [`read`](ValueLog::read), but into a buffer of the body's length. Returns whether the body was found.
    pub(crate) fn read_into(
        &self,
        Location { segment, offset, .. }: Location,
        body: &mut [u8],
    ) -> io::Result<bool> {
        match self.open_segment(segment).and_then(|file| file.read_exact_at(body, offset.into())) {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(false),
            Err(error) => Err(self.describe("read", segment, &error)),
        }
    }

    /// Like [`read_into`](ValueLog::read_into), but finds the body only if it is in the page cache.
    pub(crate) fn read_if_cached(&self, Location { segment, offset, .. }: Location, body: &mut [u8]) -> bool {
        self.open_segment(segment).is_ok_and(|file| os::read_if_cached(&file, body, offset))
    }

    /// Starts reading a body into the page cache, without waiting for it.
    pub(crate) fn prefetch(&self, Location { segment, offset, length }: Location) {
        if let Ok(file) = self.open_segment(segment) {
            os::start_reading(&file, offset, length.min(PREFETCH_BYTES_MAX));
        }
    }

    /// Appends the concatenation of `parts` to one segment, and syncs it.
    pub(crate) fn append(&self, parts: &[&[u8]]) -> io::Result<Location> {
        if parts.iter().all(|part| part.is_empty()) {
            return Ok(Location::default());
        }
        let mut writer = lock(&self.writer);
        self.write(&mut writer, parts).map_err(|error| self.describe("write to", writer.newest, &error))
    }

    fn write(&self, writer: &mut Writer, parts: &[&[u8]]) -> io::Result<Location> {
        let file = match writer.file.take() {
            Some(file) => file,
            None => {
                writer.newest += 1;
                let file = private::file().read(true).create_new(true).open(self.path(writer.newest))?;
                sync_folder(&self.folder)?;
                file
            }
        };
        let length = writer.lengths.entry(writer.newest).or_default();
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let (offset, end) = (*length, *length + bytes as u64);
        u32::try_from(end).map_err(io::Error::other)?;
        write_parts(&file, parts, offset)?;
        file.sync_data()?;
        *length = end;
        writer.file = (end < self.segment_bytes).then_some(file);
        Ok(Location { segment: writer.newest, offset: offset as u32, length: bytes as u32 })
    }

    pub(crate) fn lengths(&self) -> BTreeMap<Segment, u64> {
        lock(&self.writer).lengths.clone()
    }

    /// Ensures that nothing more is appended to this segment.
    pub(crate) fn close_segment(&self, segment: Segment) {
        let mut writer = lock(&self.writer);
        if segment == writer.newest {
            writer.file = None;
        }
    }

    /// Deletes a [closed](ValueLog::close_segment) segment. If a crash undoes this, the segment is garbage.
    pub(crate) fn remove(&self, segment: Segment) -> io::Result<()> {
        lock(&self.writer).lengths.remove(&segment);
        self.cache_entry(segment).take_if(|(open, _)| *open == segment);
        if_exists(fs::remove_file(self.path(segment)))
            .map(drop)
            .map_err(|error| self.describe("delete", segment, &error))
    }

    fn open_segment(&self, segment: Segment) -> io::Result<Arc<File>> {
        match &mut *self.cache_entry(segment) {
            Some((open, file)) if *open == segment => Ok(Arc::clone(file)),
            entry => Ok(Arc::clone(&entry.insert((segment, File::open(self.path(segment))?.into())).1)),
        }
    }

    fn cache_entry(&self, segment: Segment) -> MutexGuard<'_, Option<OpenSegment>> {
        lock(&self.open_files[segment as usize % self.open_files.len()])
    }

    fn path(&self, segment: Segment) -> PathBuf {
        self.folder.join(format!("{segment:010}"))
    }

    fn describe(&self, doing: &str, segment: Segment, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("cannot {doing} {}: {error}", self.path(segment).display()))
    }
}

/// Writes each run of small parts with one call, and large parts without copying them first.
fn write_parts(file: &File, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
    for run in parts.chunk_by(|first, second| first.len().max(second.len()) <= LARGE_BYTES) {
        let bytes = if let [part] = run { Cow::Borrowed(*part) } else { Cow::Owned(run.concat()) };
        file.write_all_at(&bytes, offset)?;
        offset += bytes.len() as u64;
    }
    Ok(())
}

/// Gives the store in `to` the segments of the store in `from`, through hard links. The source store must
/// not append to them afterwards.
pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    share_with(from, to, |segment, new| fs::hard_link(segment, new))
}

/// Like [`link`], but copies the segments if the file system has no hard links.
pub(crate) fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    share_with(from, to, |segment, new| {
        fs::hard_link(segment, new).or_else(|_| fs::copy(segment, new).map(drop))
    })
}

fn share_with(from: &Path, to: &Path, share: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let folder = to.join(FOLDER);
    private::create_dir(&folder)?;
    for segment in files_in(&from.join(FOLDER))? {
        share(&segment, &folder.join(segment.file_name().unwrap_or_default()))?;
    }
    // Syncing afterwards lets the file system commit all links at once.
    files_in(&folder)?.iter().try_for_each(|segment| File::open(segment)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_segments_than_open_files_can_be_read() {
        let folder = tempfile::tempdir().unwrap();
        let log = ValueLog::open(folder.path(), 10).unwrap();
        let locations = Vec::from_iter((0..140).map(|byte| log.append(&[&[byte; 7]]).unwrap()));
        assert_eq!(log.lengths().len(), 70);
        for (byte, location) in (0..140).zip(&locations).cycle().take(200) {
            assert_eq!(log.read(*location).unwrap(), Some(vec![byte; 7]));
        }
        log.remove(1).unwrap();
        assert_eq!(log.read(locations[0]).unwrap(), None);
        assert_eq!(log.read(Location { length: 8, ..locations[3] }).unwrap(), None);
    }

    #[test]
    fn small_and_large_parts_are_contiguous() {
        let folder = tempfile::tempdir().unwrap();
        let log = ValueLog::open(folder.path(), 1 << 20).unwrap();
        let parts = [&b"a"[..], b"", b"bc", &[1; LARGE_BYTES + 1], &[2; LARGE_BYTES + 1], b"d"];
        assert_eq!(log.read(log.append(&parts).unwrap()).unwrap(), Some(parts.concat()));
    }

    #[test]
    fn closed_segments_and_those_of_earlier_runs_never_grow() {
        let folder = tempfile::tempdir().unwrap();
        for first in [1, 3] {
            let log = ValueLog::open(folder.path(), 1_000).unwrap();
            assert_eq!(log.append(&[b"a"]).unwrap().segment, first);
            log.close_segment(first);
            assert_eq!(log.append(&[b"b"]).unwrap().segment, first + 1);
        }
    }
}
