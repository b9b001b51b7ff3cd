//! Reads the files of a sled database without opening it.
//!
//! sled repairs a database on opening: it treats an unreadable part of its log as the end of the log, and
//! overwrites what follows. That is right after a crash but wrong for any other corruption. The files are
//! therefore [inspected](inspection) first, and records that sled would destroy are [copied](salvage) to a new
//! store.
//!
//! ```text
//! db        the log, in equal-sized segments that are reused in any order:
//!           header { checksum, position, stable } · message · message · … · cap
//!           message { checksum, kind, length, segment number, page } · body
//! blobs/N   the body of a large message
//! snap.P    the location of each page as of log position P
//! ```
//!
//! `stable` is the position up to which the log had been written when the segment was started, and `cap`
//! fills the rest of a segment. A page consists of its latest whole-page message plus the updates after it.
//! This is the format of sled 0.34; the version is pinned in `Cargo.toml`.

mod format;
pub(crate) mod inspection;
pub(crate) mod salvage;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use self::format::{SEGMENT_HEADER, SegmentHeader};
use crate::error::OpenError;
use crate::files::if_exists;

/// The log of a database.
struct LogFile {
    folder: PathBuf,
    path: PathBuf,
    file: File,
    segment_bytes: u64,
    /// The log position and file offset of each segment in use, in log order.
    segments: Vec<(u64, u64)>,
    /// All data before this position was completely written.
    stable: u64,
    /// The positions of the segments whose header is corrupt or zeroed. sled would treat them as free and
    /// overwrite them.
    headerless: Vec<u64>,
    /// Whether any header is corrupt. A power cut cannot cause that, because a header lies within one sector.
    has_corrupt_header: bool,
}

impl LogFile {
    /// The log in `folder`, or `None` if there is none.
    fn open(folder: &Path, segment_bytes: u64) -> Result<Option<LogFile>, OpenError> {
        let path = folder.join("db");
        let unreadable = OpenError::io("read", &path);
        let Some(file) = if_exists(File::open(&path)).map_err(unreadable)? else { return Ok(None) };
        let length = file.metadata().map_err(unreadable)?.len();
        let (mut segments, mut others, mut stable, mut has_corrupt_header) =
            (Vec::new(), Vec::new(), 0, false);
        for offset in (0..length).step_by(segment_bytes as usize) {
            let mut header = [0; SEGMENT_HEADER];
            let read = read_at(&file, &mut header, offset).map_err(unreadable)?;
            match SegmentHeader::read(&header[..read], segment_bytes) {
                SegmentHeader::Used { position, stable: then } => {
                    segments.push((position, offset));
                    stable = then.max(stable);
                }
                header => {
                    others.push(offset);
                    has_corrupt_header |= header == SegmentHeader::Corrupt;
                }
            }
        }
        let (folder, headerless) = (folder.to_owned(), Vec::new());
        let mut log =
            LogFile { folder, path, file, segment_bytes, segments, stable, headerless, has_corrupt_header };
        log.add_headerless(&others)?;
        log.segments.sort_unstable();
        Ok(Some(log))
    }

    /// Recovers the segments at `offsets`, which have no valid header, by taking each segment's number from
    /// its messages. Skips segments without messages.
    fn add_headerless(&mut self, offsets: &[u64]) -> Result<(), OpenError> {
        let mut segment = Vec::new();
        for &offset in offsets {
            self.read_segment(offset, &mut segment)?;
            let position =
                format::segment_number(&segment).and_then(|number| number.checked_mul(self.segment_bytes));
            if let Some(position) = position.filter(|position| !self.has_segment(*position)) {
                self.segments.push((position, offset));
                self.headerless.push(position);
            }
        }
        Ok(())
    }

    fn has_segment(&self, position: u64) -> bool {
        self.segments.iter().any(|(found, _)| *found == position)
    }

    /// Reads a segment into `buffer`, stopping early at the end of the file.
    fn read_segment(&self, offset: u64, buffer: &mut Vec<u8>) -> Result<(), OpenError> {
        buffer.resize(self.segment_bytes as usize, 0);
        let read = read_at(&self.file, buffer, offset).map_err(OpenError::io("read", &self.path))?;
        buffer.truncate(read);
        Ok(())
    }

    /// Reads the body of a message. `inline` is the part in the segment.
    fn body(&self, inline: &[u8], has_blob: bool) -> Result<Body, OpenError> {
        if !has_blob {
            return Ok(Body::Whole(inline.to_vec()));
        }
        let Some(number) = format::u64_at(inline, 0) else { return Ok(Body::Corrupt) };
        let path = self.folder.join("blobs").join(number.to_string());
        let blob = if_exists(fs::read(&path)).map_err(OpenError::io("read", &path))?;
        let Some(mut bytes) = blob else { return Ok(Body::Missing) };
        // Checksum (4 bytes), kind (1), contents.
        let sum = bytes.first_chunk().map(|sum| u32::from_le_bytes(*sum));
        let is_valid = bytes.len() > 4 && sum == Some(crc32fast::hash(&bytes[4..]));
        Ok(if is_valid { Body::Whole(bytes.split_off(5)) } else { Body::Corrupt })
    }
}

/// The body of a message.
enum Body {
    Whole(Vec<u8>),
    /// The file does not exist: sled removes files that are no longer referenced.
    Missing,
    Corrupt,
}

/// Reads until the buffer is full or the file ends.
fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut read = 0;
    while read < buffer.len() {
        match file.read_at(&mut buffer[read..], offset + read as u64) {
            Ok(0) => break,
            Ok(count) => read += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests;
