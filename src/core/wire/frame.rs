//! Length-prefixed framing of messages on a byte stream.
//!
//! ```text
//! ┌────────────────────┬─────────────────────────┐
//! │ payload length     │ payload                 │  repeated, with no padding
//! │ u32, little-endian │ that many bytes         │
//! └────────────────────┴─────────────────────────┘
//! ```
//!
//! [`append`] writes frames, and [`FrameReader`] reassembles them from chunks of any size. The reader checks
//! each length prefix against a limit before allocating, and beyond a small reservation its buffer grows only
//! in proportion to the bytes that have arrived. A peer therefore cannot exhaust memory by announcing large
//! frames.

use bytes::{Buf, Bytes};
use thiserror::Error;

use crate::codec::DECODED_BYTES_MAX;

/// The size of the length prefix.
pub const HEADER_BYTES: usize = 4;

/// A message with more data than this is *large*: it must not delay small requests or failure detection.
pub const LARGE_BYTES: usize = 32 << 10;

/// The size limit of a client request: a 1 MiB value, its key and its context, with room to spare.
pub const CLIENT_REQUEST_BYTES_MAX: usize = 2 << 20;

/// The size limit of a client's frame. Besides such a request, a transaction's commit names up to 10,000 other keys.
pub const CLIENT_FRAME_BYTES_MAX: usize = CLIENT_REQUEST_BYTES_MAX + (3 << 19);

/// The size limit of a frame between nodes: the codec's limit, minus room for an envelope.
pub const PEER_FRAME_BYTES_MAX: usize = DECODED_BYTES_MAX as usize - ENVELOPE_ROOM_BYTES;

/// The size limit of a response to a client. It must hold all siblings of a record, and merges can grow a
/// record to its size limit times the number of replicas.
pub const RESPONSE_BYTES_MAX: usize = DECODED_BYTES_MAX as usize - ENVELOPE_ROOM_BYTES;

const ENVELOPE_ROOM_BYTES: usize = 64 << 10;

/// The most memory to reserve for a partial payload based on its length prefix alone.
const TRUSTED_BYTES: usize = 64 << 10;

/// Once a sixteenth of a payload has arrived, memory is reserved for all of it. Doubling the buffer until the
/// end would copy the payload about twice more.
const TRUSTED_FRACTION: usize = 16;

/// A frame's length prefix exceeds the reader's limit. The rest of the stream is unusable, since the next
/// frame can only be found by reading past this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("received a frame of {bytes} bytes; at most {max} are allowed here")]
pub struct FrameTooLong {
    /// The announced payload length.
    pub bytes: usize,
    pub max: usize,
}

/// Appends a frame to `out`, calling `encode` to append its payload. Returns the payload length in bytes.
///
/// Panics if the payload exceeds 4 GiB or `encode` shortens the buffer.
pub fn append(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
    let header = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let start = out.len();
    encode(out);
    assert!(out.len() >= start, "an encoder must not shorten the buffer");
    let payload_bytes = out.len() - start;
    #[expect(clippy::expect_used, reason = "every caller's limit is far below 4 GiB, see above")]
    let length = u32::try_from(payload_bytes).expect("a frame is shorter than 4 GiB");
    out[header..start].copy_from_slice(&length.to_le_bytes());
    payload_bytes
}

/// Splits a stream into frames. Accepts chunks of any size and yields payloads in order.
///
/// A payload contained in one chunk is returned as a zero-copy slice. The slice keeps the whole chunk alive,
/// so copy any payload you keep for long. A payload that spans chunks is assembled in its own buffer.
#[derive(Debug)]
pub struct FrameReader {
    payload_bytes_max: usize,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Reading a length prefix, of which `filled` bytes have arrived.
    Header { bytes: [u8; HEADER_BYTES], filled: usize },
    /// Reading a payload of `length` bytes.
    Payload { length: usize, arrived: Vec<u8> },
    /// An oversized frame was announced, so the rest of the stream cannot be parsed.
    Lost(FrameTooLong),
}

impl State {
    const START: State = State::Header { bytes: [0; HEADER_BYTES], filled: 0 };
}

impl FrameReader {
    /// Creates a reader that rejects payloads longer than `payload_bytes_max`.
    #[must_use]
    pub fn new(payload_bytes_max: usize) -> FrameReader {
        FrameReader { payload_bytes_max, state: State::START }
    }

    #[must_use]
    pub fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    /// Consumes the next chunk of the stream and appends each completed payload to `out`.
    ///
    /// Errors are permanent. Payloads completed before the error are still appended.
    pub fn feed(&mut self, mut chunk: Bytes, out: &mut Vec<Bytes>) -> Result<(), FrameTooLong> {
        loop {
            match &mut self.state {
                State::Lost(error) => return Err(*error),
                State::Header { bytes, filled } => {
                    let n = chunk.len().min(HEADER_BYTES - *filled);
                    bytes[*filled..*filled + n].copy_from_slice(&chunk[..n]);
                    chunk.advance(n);
                    *filled += n;
                    if *filled < HEADER_BYTES {
                        return Ok(());
                    }
                    let length = u32::from_le_bytes(*bytes) as usize;
                    if length > self.payload_bytes_max {
                        self.state = State::Lost(FrameTooLong { bytes: length, max: self.payload_bytes_max });
                    } else if length <= chunk.len() {
                        out.push(chunk.split_to(length));
                        self.state = State::START;
                    } else {
                        // Growing a buffer copies all of its capacity, used or not.
                        let needed = if length <= TRUSTED_BYTES { length } else { length / TRUSTED_FRACTION };
                        let arrived = Vec::with_capacity(needed.min(TRUSTED_BYTES));
                        self.state = State::Payload { length, arrived };
                    }
                }
                State::Payload { length, arrived } => {
                    let n = chunk.len().min(*length - arrived.len());
                    if arrived.len() + n >= *length / TRUSTED_FRACTION {
                        arrived.reserve_exact(*length - arrived.len());
                    }
                    arrived.extend_from_slice(&chunk[..n]);
                    chunk.advance(n);
                    if arrived.len() < *length {
                        return Ok(());
                    }
                    out.push(std::mem::take(arrived).into());
                    self.state = State::START;
                }
            }
        }
    }

    /// Whether the reader is at a frame boundary. A stream that ends anywhere else was truncated.
    #[must_use]
    pub fn is_between_frames(&self) -> bool {
        matches!(self.state, State::Header { filled: 0, .. })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut stream = Vec::new();
        for payload in payloads {
            assert_eq!(append(&mut stream, |out| out.extend_from_slice(payload)), payload.len());
        }
        stream
    }

    #[test]
    fn the_bytes_of_a_frame_match_the_pinned_format() {
        assert_eq!(written(&[b"ab".to_vec(), vec![]]), [2, 0, 0, 0, b'a', b'b', 0, 0, 0, 0]);
    }

    #[test]
    fn a_payload_within_a_chunk_is_not_copied() {
        let chunk = Bytes::from(written(&[b"one".to_vec(), b"two".to_vec()]));
        let mut out = Vec::new();
        FrameReader::new(10).feed(chunk.clone(), &mut out).unwrap();
        assert_eq!(out[1].as_ptr(), chunk[chunk.len() - 3..].as_ptr());
    }

    #[test]
    fn an_over_long_frame_fails_the_reader_and_keeps_earlier_frames() {
        let mut stream = written(&[b"fine".to_vec()]);
        stream.extend_from_slice(&u32::MAX.to_le_bytes());
        let mut reader = FrameReader::new(4);
        let mut out = Vec::new();
        let error = FrameTooLong { bytes: u32::MAX as usize, max: 4 };
        assert_eq!(reader.feed(Bytes::from(stream), &mut out), Err(error));
        assert_eq!(out, [Bytes::from_static(b"fine")]);
        assert_eq!(reader.feed(Bytes::from(written(&[b"x".to_vec()])), &mut out), Err(error));
        assert_eq!(out.len(), 1);
    }

    #[test]
    fn a_claimed_length_alone_reserves_little() {
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let header = (PEER_FRAME_BYTES_MAX as u32).to_le_bytes();
        reader.feed(Bytes::copy_from_slice(&header), &mut Vec::new()).unwrap();
        let State::Payload { arrived, .. } = &reader.state else { panic!("expected a payload") };
        assert!(arrived.capacity() <= 2 * TRUSTED_BYTES);
        assert!(!reader.is_between_frames());
    }

    #[test]
    fn a_large_payload_is_moved_at_most_once() {
        let mut stream = Bytes::from(written(&[vec![7; 1 << 20]]));
        let (mut reader, mut capacities) = (FrameReader::new(1 << 20), Vec::new());
        while stream.len() > 1_200 {
            reader.feed(stream.split_to(1_200), &mut Vec::new()).unwrap();
            let State::Payload { arrived, .. } = &reader.state else { panic!("expected a payload") };
            capacities.push(arrived.capacity());
        }
        capacities.dedup();
        assert_eq!(capacities, [TRUSTED_BYTES, 1 << 20]);
    }

    proptest! {
        #![proptest_config(crate::rng::seeded_cases(256))]

        #[test]
        fn any_chunking_yields_the_same_payloads(
            payloads in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..20),
            cuts in proptest::collection::vec(0_usize..6_000, 0..40),
        ) {
            let stream = Bytes::from(written(&payloads));
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(stream.len())).collect();
            cuts.push(0);
            cuts.push(stream.len());
            cuts.sort_unstable();
            let mut reader = FrameReader::new(300);
            let mut out = Vec::new();
            for pair in cuts.windows(2) {
                reader.feed(stream.slice(pair[0]..pair[1]), &mut out).unwrap();
            }
            prop_assert_eq!(out, payloads.into_iter().map(Bytes::from).collect::<Vec<_>>());
            prop_assert!(reader.is_between_frames());
        }
    }
}
