//! Opens the input, decompresses it, and decodes it to UTF-8.

use std::cell::Cell;
use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;
use nix::errno::Errno;

use super::options::{Compression, Encoding, Options};
use super::other_tools;

/// How often a read from a slow producer checks whether the import was interrupted.
const POLL_MS: u16 = 200;

/// Returns the text of `raw`, and the encoding that it is decoded from. UTF-8 is passed through unchecked. In
/// any other encoding, invalid bytes become U+FFFD.
pub(super) fn decode(
    raw: impl Read + 'static,
    path: &Path,
    options: &Options,
) -> std::io::Result<(Box<dyn Read>, Encoding)> {
    let mut bytes: BufReader<Box<dyn Read>> =
        BufReader::new(match options.compression.unwrap_or(Compression::of_name(path)) {
            Compression::None => Box::new(raw),
            Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(raw)),
            // The decoder refuses a window above 128 MiB, as `zstd -d` does.
            Compression::Zstd => Box::new(zstd::Decoder::new(raw)?),
        });
    let head = read_head(&mut bytes)?;
    if let Some(why) = other_tools::of_first_bytes(&head, options.encoding.is_some()) {
        return Err(std::io::Error::other(why));
    }
    let marked = encoding_rs::Encoding::for_bom(&head).map(|(marked, _)| marked);
    let bytes = Cursor::new(head).chain(bytes);
    let named = match options.encoding {
        Some(Encoding::Binary) => return Ok((Box::new(bytes), Encoding::Binary)),
        Some(Encoding::Text(named)) if named != UTF_8 => Some(named),
        _ => None,
    };
    let encoding = marked.or(named).unwrap_or(UTF_8);
    let text = DecodeReaderBytesBuilder::new()
        .encoding((encoding != UTF_8).then_some(encoding))
        .utf8_passthru(true)
        .strip_bom(true)
        .build(bytes);
    Ok((Box::new(text), Encoding::Text(encoding)))
}

/// Reads enough to recognise an archive, but does not wait for more than a line, after which a pipe may pause.
fn read_head(bytes: &mut impl BufRead) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while head.len() < other_tools::TAR_HEADER_BYTES && !head.contains(&b'\n') {
        let chunk = bytes.fill_buf()?;
        let length = chunk.len();
        if length == 0 {
            break;
        }
        head.extend_from_slice(chunk);
        bytes.consume(length);
    }
    Ok(head)
}

/// A file that counts the bytes read, and whose reads fail once the import is interrupted. This makes Ctrl-C
/// work even while the program that feeds the pipe is idle. The reads fail instead of reporting EOF, so that
/// a partial line is not mistaken for the last line of the input.
pub(super) struct InterruptibleFile {
    file: File,
    /// The file size in bytes, or 0 if unknown.
    pub(super) length: u64,
    interrupted: Arc<AtomicBool>,
    /// The number of bytes that were read so far.
    pub(super) read: Rc<Cell<u64>>,
}

impl InterruptibleFile {
    /// Opens a file, or standard input for `-`.
    pub(super) fn open(path: &Path, interrupted: &Arc<AtomicBool>) -> std::io::Result<InterruptibleFile> {
        if let Some(why) = other_tools::of_name(path) {
            return Err(std::io::Error::other(why));
        }
        let file = if path == Path::new("-") {
            // Bypass `Stdin`, because `poll` cannot see data in its buffer.
            File::from(std::io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        let length = file.metadata()?.len();
        Ok(InterruptibleFile { file, length, interrupted: Arc::clone(interrupted), read: Rc::default() })
    }
}

impl Read for InterruptibleFile {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let file: BorrowedFd<'_> = self.file.as_fd();
        // Once the whole file has been read, ignore an interrupt and report EOF as usual.
        let is_read = self.length > 0 && self.read.get() >= self.length;
        while is_read || !self.interrupted.load(Ordering::Relaxed) {
            let ready = wait_for_input(file);
            // If the wait failed with another error, read anyway and let the read report the problem.
            if !matches!(ready, Ok(0) | Err(Errno::EINTR)) {
                let count = self.file.read(out)?;
                self.read.set(self.read.get() + count as u64);
                return Ok(count);
            }
        }
        Err(std::io::Error::other("interrupted"))
    }
}

/// Waits for up to [`POLL_MS`]. Returns zero if the file is not readable yet.
#[cfg(target_os = "linux")]
fn wait_for_input(file: BorrowedFd<'_>) -> Result<i32, Errno> {
    use nix::poll::{PollFd, PollFlags, poll};
    poll(&mut [PollFd::new(file, PollFlags::POLLIN)], POLL_MS)
}

/// Uses `select`, because `poll` on macOS supports no devices and misses the end of a named pipe.
#[cfg(target_os = "macos")]
fn wait_for_input(file: BorrowedFd<'_>) -> Result<i32, Errno> {
    use std::os::fd::AsRawFd;

    use nix::sys::select::{FD_SETSIZE, FdSet, select};
    use nix::sys::time::{TimeVal, TimeValLike};
    if file.as_raw_fd() as usize >= FD_SETSIZE {
        return Err(Errno::EINVAL);
    }
    let mut files = FdSet::new();
    files.insert(file);
    select(None, &mut files, None, None, &mut TimeVal::milliseconds(POLL_MS.into()))
}
