//! Decompresses zstd files, including those with several frames, such as the output of `pzstd` or
//! `cat a.zst b.zst`.

use std::io::{Error, ErrorKind, Read};

use ruzstd::decoding::BlockDecodingStrategy::UptoBlocks;
use ruzstd::decoding::FrameDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};

use super::source::read_uninterrupted;

/// The largest window that a frame may request, in bytes. `zstd --long=31` needs this much.
const WINDOW_BYTES_MAX: u64 = 1 << 31;

/// Decompresses all frames in sequence, and verifies their checksums.
pub(super) struct ZstdFrames<R> {
    raw: R,
    decoder: FrameDecoder,
    /// Whether a frame is being decoded. If not, the input is at a frame boundary or at EOF.
    is_in_frame: bool,
}

impl<R: Read> ZstdFrames<R> {
    pub(super) fn new(raw: R) -> ZstdFrames<R> {
        let mut decoder = FrameDecoder::new();
        decoder.set_max_window_size(WINDOW_BYTES_MAX);
        ZstdFrames { raw, decoder, is_in_frame: false }
    }

    /// Begins the next frame. Returns false at the end of the file.
    fn begin_frame(&mut self) -> std::io::Result<bool> {
        loop {
            let mut first = [0];
            if read_uninterrupted(&mut self.raw, &mut first)? == 0 {
                return Ok(false);
            }
            match self.decoder.reset(first.chain(&mut self.raw)) {
                Ok(()) => return Ok(true),
                // Skippable frames hold other programs' metadata.
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    let length = u64::from(length);
                    if std::io::copy(&mut (&mut self.raw).take(length), &mut std::io::sink())? < length {
                        return Err(ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(error) => return Err(Error::other(error)),
            }
        }
    }

    fn check_frame(&self) -> std::io::Result<()> {
        match (self.decoder.get_checksum_from_data(), self.decoder.get_calculated_checksum()) {
            (Some(stored), Some(found)) if stored != found => {
                Err(Error::new(ErrorKind::InvalidData, "zstd checksum mismatch"))
            }
            _ => Ok(()),
        }
    }
}

impl<R: Read> Read for ZstdFrames<R> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        while !out.is_empty() {
            if !self.is_in_frame {
                if !self.begin_frame()? {
                    return Ok(0);
                }
                self.is_in_frame = true;
            }
            if self.decoder.can_collect() > 0 {
                return self.decoder.read(out);
            }
            if self.decoder.is_finished() {
                self.check_frame()?;
                self.is_in_frame = false;
            } else {
                self.decoder.decode_blocks(&mut self.raw, UptoBlocks(1)).map_err(Error::other)?;
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn unpack(packed: &[u8]) -> std::io::Result<String> {
        let mut text = String::new();
        ZstdFrames::new(packed).read_to_string(&mut text).map(|_| text)
    }

    fn frame(text: &str) -> Vec<u8> {
        compress_to_vec(text.as_bytes(), CompressionLevel::Fastest)
    }

    #[test]
    fn frames_are_concatenated_and_skippable_frames_are_ignored() {
        let skippable = [&[0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0][..], b"pzs"].concat();
        let long = "starling ".repeat(100_000);
        let packed = [skippable.clone(), frame(&long), frame(""), skippable, frame("end")].concat();
        assert_eq!(unpack(&packed).unwrap(), long + "end");
        assert_eq!(unpack(b"").unwrap(), "");
    }

    #[test]
    fn corrupt_and_truncated_files_are_errors() {
        let packed = frame("some text that is long enough to be worth a frame");
        assert!(unpack(&packed[..packed.len() - 1]).is_err());
        assert!(unpack(&[&packed[..], b"rubbish"].concat()).is_err());
        assert!(unpack(&[0x50, 0x2a, 0x4d, 0x18, 9, 0, 0, 0, 1]).is_err());
        let mut corrupt = packed;
        let last_letter = corrupt.len() - 5;
        corrupt[last_letter] ^= 1;
        assert!(unpack(&corrupt).is_err());
    }
}
