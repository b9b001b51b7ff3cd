//! Opens the input, decompresses it according to its magic bytes, and decodes it to UTF-8.

use std::cell::Cell;
use std::fs::File;
use std::io::{Cursor, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use nix::errno::Errno;

use super::zstd_frames::ZstdFrames;
use crate::Error;

/// The maximum number of bytes examined to detect the format.
const HEAD_BYTES: usize = 64 << 10;

/// How often a read from a slow producer checks whether the import was interrupted.
const POLL_MS: u16 = 200;

const REDIS_FILE: &str = "holds Redis data (RDB, AOF or RESP), which cannot be imported as a file. Start \
    redis-server on an RDB or AOF file, and run starling import redis://127.0.0.1:6379. Send a file of \
    commands to a gateway with redis-cli --pipe";

/// The encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Keys and values are stored byte for byte.
    Binary,
    /// The text is converted to UTF-8.
    Text(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Parses a WHATWG Encoding Standard label, or `binary`.
    pub fn parse(name: &str) -> Result<Encoding, String> {
        if name.eq_ignore_ascii_case("binary") {
            return Ok(Encoding::Binary);
        }
        match encoding_rs::Encoding::for_label(name.as_bytes()) {
            Some(encoding) if encoding != encoding_rs::REPLACEMENT => Ok(Encoding::Text(encoding)),
            _ => Err("expected utf-8, utf-16le, windows-1252, iso-8859-2, shift_jis, gbk, another encoding \
                      of the WHATWG Encoding Standard, or binary; convert other encodings with iconv"
                .to_owned()),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Encoding::Binary => "binary",
            Encoding::Text(encoding) => encoding.name(),
        }
    }
}

/// An opened input.
pub(super) struct Source {
    /// The decoded text. Bytes that are invalid in the encoding are replaced by [`NO_CHARACTER`].
    pub(super) text: Box<dyn Read>,
    /// How the bytes are decoded.
    pub(super) encoding: Encoding,
    /// The file size in bytes, or 0 if unknown.
    pub(super) length: u64,
    /// The number of bytes that were read from the file so far.
    pub(super) read: Rc<Cell<u64>>,
}

/// The byte that replaces input which could not be decoded. This byte never occurs in UTF-8, so a record that
/// contains it is reported as malformed.
const NO_CHARACTER: u8 = 0xff;

impl Source {
    /// Opens a file, or standard input for `-`. `encoding` is the one that the user specified.
    pub(super) fn open(
        path: &Path,
        encoding: Option<Encoding>,
        interrupted: &Arc<AtomicBool>,
    ) -> Result<Source, Error> {
        let name = path.display();
        let failed = |error: std::io::Error| Error::Failed(format!("cannot read {name}: {error}"));
        let file = if path == Path::new("-") {
            // Bypass `Stdin`, because `poll` cannot see data in its buffer.
            File::from(std::io::stdin().as_fd().try_clone_to_owned().map_err(failed)?)
        } else {
            File::open(path).map_err(failed)?
        };
        if path.join("appendonly.aof.manifest").exists() {
            return Err(Error::Failed(format!("{name} {REDIS_FILE}")));
        }
        let length = file.metadata().map_err(failed)?.len();
        let read = Rc::new(Cell::new(0));
        let raw =
            InterruptibleFile { file, length, interrupted: Arc::clone(interrupted), read: Rc::clone(&read) };
        let (head, raw) = peek(raw).map_err(failed)?;
        if let Some(what) = unsupported_format(&head) {
            return Err(Error::Failed(format!("{name} {what}")));
        }
        let unpacked: Box<dyn Read> = match head.as_slice() {
            [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(raw)),
            // A zstd frame, or the skippable frame with which pzstd begins.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Box::new(ZstdFrames::new(raw))
            }
            _ => Box::new(raw),
        };
        let (head, mut text) = peek(unpacked).map_err(failed)?;
        if is_redis_file(&head) {
            return Err(Error::Failed(format!("{name} {REDIS_FILE}")));
        }
        let (encoding, mark) = match (encoding, encoding_rs::Encoding::for_bom(&head)) {
            (Some(Encoding::Binary), _) => (Encoding::Binary, 0),
            (_, Some((marked, length))) => (Encoding::Text(marked), length),
            (Some(named), None) => (named, 0),
            (None, None) => (Encoding::Text(unmarked_utf16(&head).unwrap_or(UTF_8)), 0),
        };
        text.read_exact(&mut vec![0; mark]).map_err(failed)?;
        let text: Box<dyn Read> = match encoding {
            Encoding::Text(encoding) if encoding != UTF_8 => Box::new(Decoded::new(text, encoding)),
            _ => Box::new(text),
        };
        Ok(Source { text, encoding, length, read })
    }
}

/// A reader that first replays the bytes that were peeked.
type Peeked<R> = std::io::Chain<Cursor<Vec<u8>>, R>;

/// Returns the first line, and a reader that replays it. Reads no further than necessary, because a program
/// that writes to a pipe line by line may pause after each one.
fn peek<R: Read>(mut reader: R) -> std::io::Result<(Vec<u8>, Peeked<R>)> {
    let mut read = Vec::new();
    let mut chunk = vec![0; HEAD_BYTES];
    let end = loop {
        if let Some(at) = memchr::memchr(b'\n', &read) {
            // Include the next byte, because a line feed is two bytes long in UTF-16.
            break (at + 2).min(read.len());
        }
        let count = if read.len() < HEAD_BYTES { read_uninterrupted(&mut reader, &mut chunk)? } else { 0 };
        if count == 0 {
            break read.len();
        }
        read.extend_from_slice(&chunk[..count]);
    };
    Ok((read[..end].to_vec(), Cursor::new(read).chain(reader)))
}

/// Reads once, retrying on `EINTR`.
pub(super) fn read_uninterrupted(reader: &mut impl Read, out: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match reader.read(out) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Recognises formats that cannot be imported, and returns a message that says how to convert the file.
fn unsupported_format(head: &[u8]) -> Option<&'static str> {
    let what = match head {
        [b'P', b'K', 3, 4, ..] => {
            "is a workbook (.xlsx, .ods) or a ZIP archive: save the sheet as CSV, or extract the archive"
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "is an Excel workbook (.xls): save the sheet as CSV",
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', b'S', b'Y', ..] => {
            "is compressed with bzip2; use bzip2 -dc FILE | starling import -"
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => "is compressed with xz; use xz -dc FILE | starling import -",
        [b'7', b'z', 0xbc, 0xaf, 0x27, 0x1c, ..] => "is a 7z archive: extract it first",
        [0x04, 0x22, 0x4d, 0x18, ..] => "is compressed with lz4; use lz4 -dc FILE | starling import -",
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            "is encoded in UTF-32; use iconv -f UTF-32 -t UTF-8 FILE | starling import -"
        }
        _ => return None,
    };
    Some(what)
}

/// Recognises a snapshot, an append-only file or its manifest by the first line, and the byte after it.
fn is_redis_file(head: &[u8]) -> bool {
    let after_digits = |start: &[u8]| {
        let rest = head.strip_prefix(start)?;
        rest.iter().position(|byte| !byte.is_ascii_digit()).filter(|at| *at > 0).map(|at| &rest[at..])
    };
    [&b"REDIS"[..], b"VALKEY"].into_iter().any(|magic| matches!(after_digits(magic), Some([0xf0..=0xff, ..])))
        || after_digits(b"*") == Some(b"\r\n$")
        || after_digits(b"#TS:") == Some(b"\r\n*")
        || (head.starts_with(b"file ")
            && memchr::memmem::find(head, b" seq ").is_some()
            && !head.contains(&b'\t'))
}

/// Detects UTF-16 without a byte-order mark. In UTF-16 every ASCII character contains a zero byte, and these
/// bytes are either all at even offsets or all at odd offsets.
fn unmarked_utf16(head: &[u8]) -> Option<&'static encoding_rs::Encoding> {
    let zeros = |odd: usize| head.iter().skip(odd).step_by(2).filter(|byte| **byte == 0).count();
    let (high, low) = (zeros(0), zeros(1));
    let many = head.len().div_ceil(8).max(2);
    if low >= many && low > 2 * high {
        Some(UTF_16LE)
    } else if high >= many && high > 2 * low {
        Some(UTF_16BE)
    } else {
        None
    }
}

/// A file that counts the bytes read, and whose reads fail once the import is interrupted. This makes Ctrl-C
/// work even while the program that feeds the pipe is idle. The reads fail instead of reporting EOF, so that
/// a partial line is not mistaken for the last line of the input.
struct InterruptibleFile {
    file: File,
    /// The file size in bytes, or 0 if unknown.
    length: u64,
    interrupted: Arc<AtomicBool>,
    read: Rc<Cell<u64>>,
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

/// Transcodes a stream to UTF-8.
struct Decoded<R> {
    raw: R,
    decoder: encoding_rs::Decoder,
    input: Vec<u8>,
    start: usize,
    end: usize,
    ended: bool,
}

impl<R: Read> Decoded<R> {
    fn new(raw: R, encoding: &'static encoding_rs::Encoding) -> Decoded<R> {
        let decoder = encoding.new_decoder_without_bom_handling();
        Decoded { raw, decoder, input: vec![0; HEAD_BYTES], start: 0, end: 0, ended: false }
    }
}

impl<R: Read> Read for Decoded<R> {
    /// `out` must have room for a few characters, because the decoder makes no progress with a smaller
    /// buffer. A [`Window`](super::window::Window) always passes a large enough one.
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let room = out.len() - 1;
        while !self.ended {
            if self.start == self.end {
                self.end = read_uninterrupted(&mut self.raw, &mut self.input)?;
                self.start = 0;
            }
            let last = self.end == 0;
            let input = &self.input[self.start..self.end];
            let (result, read, mut written) =
                self.decoder.decode_to_utf8_without_replacement(input, &mut out[..room], last);
            self.start += read;
            match result {
                DecoderResult::Malformed(..) => {
                    out[written] = NO_CHARACTER;
                    written += 1;
                }
                DecoderResult::InputEmpty => self.ended = last,
                DecoderResult::OutputFull => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8], encoding: &'static encoding_rs::Encoding) -> Vec<u8> {
        // Returns one byte at a time, to split characters at every position.
        struct Slow<'a>(&'a [u8]);
        impl Read for Slow<'_> {
            fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
                let one = self.0.len().min(1);
                self.0.read(&mut out[..one])
            }
        }
        let (mut text, mut piece) = (Vec::new(), [0; 16]);
        let mut decoded = Decoded::new(Slow(bytes), encoding);
        while let count @ 1.. = decoded.read(&mut piece).unwrap() {
            text.extend_from_slice(&piece[..count]);
        }
        text
    }

    #[test]
    fn undecodable_input_becomes_an_invalid_utf8_byte() {
        assert_eq!(decoded(b"M\xfcller \x80", encoding_rs::WINDOWS_1252), "Müller €".as_bytes());
        let utf16: Vec<u8> = "ä😀".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(decoded(&utf16, UTF_16LE), "ä😀".as_bytes());
        assert_eq!(decoded(b"a\0\x00\xd8b\0", UTF_16LE), b"a\xffb");
        assert_eq!(decoded(b"a\0b", UTF_16LE), b"a\xff");
    }

    #[test]
    fn utf16_without_byte_order_mark_is_detected() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        assert_eq!(unmarked_utf16(&utf16("price\t12.50\r\n", u16::to_le_bytes)), Some(UTF_16LE));
        assert_eq!(unmarked_utf16(&utf16("price\t12.50\r\n", u16::to_be_bytes)), Some(UTF_16BE));
        assert_eq!(unmarked_utf16(&utf16("价格一\t十二\r\n", u16::to_le_bytes)), Some(UTF_16LE));
        assert_eq!(unmarked_utf16(b"price\t12.50\n"), None);
        assert_eq!(unmarked_utf16(b"k\t\0\0\0\0\n"), None);
    }

    #[test]
    fn peek_does_not_read_past_the_first_line() {
        struct Endless(bool);
        impl Read for Endless {
            fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
                assert!(!self.0, "reading past the first line could block for ever");
                self.0 = true;
                out[..4].copy_from_slice(b"k\tv\n");
                Ok(4)
            }
        }
        assert_eq!(peek(Endless(false)).unwrap().0, b"k\tv\n");
    }
}
