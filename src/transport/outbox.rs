//! A link's outbox: the frames waiting to be written, queued in one buffer.
//!
//! Any thread can append without blocking. A single writer takes the whole buffer and writes it in one go,
//! while the next batch accumulates. Batches therefore grow with the load, and an idle link adds no delay.
//!
//! A large frame ends its batch, and that buffer is handed to QUIC instead of being copied and reused.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use event_listener::Event;
use starling_core::wire::frame::{self, LARGE_BYTES};
use thiserror::Error;

/// If a large batch has made a buffer grow beyond this size, the buffer is shrunk to this size afterwards.
const BUFFER_KEPT_BYTES_MAX: usize = 1 << 20;

/// A frame was not queued. No part of it was or will be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PushError {
    /// The link is closed, or [finishing](super::link::LinkSender::finish).
    #[error("the connection is closed")]
    Closed,
    /// The queue is full: the other side, or the network, is slower than the senders.
    #[error("the connection's send queue is full")]
    Full,
    /// The frame exceeds the other side's limit, which would make it close the link.
    #[error("a frame of {bytes} bytes is too long: the limit on this connection is {max}")]
    TooLong {
        /// The length of the payload.
        bytes: usize,
        /// The other side's limit.
        max: usize,
    },
}

#[derive(Debug)]
pub(super) struct Outbox {
    state: Mutex<State>,
    payload_bytes_max: usize,
    queued_bytes_max: usize,
    /// Notified when the phase becomes [`Phase::Finished`] or [`Phase::Closed`].
    ended: Event,
}

#[derive(Debug)]
struct State {
    /// The batches that end with a large frame. They precede `waiting`.
    large: VecDeque<Bytes>,
    large_bytes: usize,
    waiting: Vec<u8>,
    /// Bytes that the writer has taken and QUIC has not accepted yet.
    in_write_bytes: usize,
    writer: Option<Waker>,
    phase: Phase,
}

impl State {
    fn queued_bytes(&self) -> usize {
        self.large_bytes + self.waiting.len() + self.in_write_bytes
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// Queued frames are still written; new frames are rejected.
    Finishing,
    /// The other side has acknowledged all frames.
    Finished,
    Closed,
}

/// Frames for the writer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Batch {
    /// The frames are in the writer's buffer.
    InBuffer,
    /// Frames that QUIC can keep until they are acknowledged.
    Large(Bytes),
}

/// The next action of the writer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WriterStep {
    Write(Batch),
    /// All frames are written, and no more will follow: finish the stream.
    Finish,
    /// The connection has ended.
    Stop,
}

impl Outbox {
    pub(super) fn new(payload_bytes_max: usize, queued_bytes_max: usize) -> Outbox {
        let state = State {
            large: VecDeque::new(),
            large_bytes: 0,
            waiting: Vec::new(),
            in_write_bytes: 0,
            writer: None,
            phase: Phase::Open,
        };
        Outbox { state: Mutex::new(state), payload_bytes_max, queued_bytes_max, ended: Event::new() }
    }

    pub(super) fn push(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), PushError> {
        self.push_guarded(encode, None::<()>)
    }

    /// A frame with a guard ends its batch, like a large one. The guard lives as long as that buffer.
    pub(super) fn push_guarded(
        &self,
        encode: impl FnOnce(&mut Vec<u8>),
        guard: Option<impl Send + 'static>,
    ) -> Result<(), PushError> {
        let mut state = self.state();
        if state.phase != Phase::Open {
            return Err(PushError::Closed);
        }
        if state.queued_bytes() >= self.queued_bytes_max {
            return Err(PushError::Full);
        }
        let bytes = {
            let mut guard = AppendGuard::begin(&mut state.waiting);
            let bytes = frame::append(guard.buffer, encode);
            if bytes > self.payload_bytes_max {
                return Err(PushError::TooLong { bytes, max: self.payload_bytes_max });
            }
            guard.commit();
            bytes
        };
        if bytes > LARGE_BYTES || guard.is_some() {
            let batch = std::mem::take(&mut state.waiting);
            state.large_bytes += batch.len();
            state.large.push_back(Bytes::from_owner(Guarded { batch, _guard: guard }));
        }
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Ok(())
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.state().queued_bytes()
    }

    /// Takes the next batch. The previous one must already have been written. Only the writer calls this.
    pub(super) fn poll_take(&self, cx: &mut Context<'_>, buffer: &mut Vec<u8>) -> Poll<WriterStep> {
        buffer.clear();
        if buffer.capacity() > BUFFER_KEPT_BYTES_MAX {
            buffer.shrink_to(BUFFER_KEPT_BYTES_MAX);
        }
        let mut state = self.state();
        state.in_write_bytes = 0;
        let phase = state.phase;
        match phase {
            Phase::Closed | Phase::Finished => Poll::Ready(WriterStep::Stop),
            _ if let Some(batch) = state.large.pop_front() => {
                state.large_bytes -= batch.len();
                state.in_write_bytes = batch.len();
                Poll::Ready(WriterStep::Write(Batch::Large(batch)))
            }
            _ if !state.waiting.is_empty() => {
                std::mem::swap(&mut state.waiting, buffer);
                state.in_write_bytes = buffer.len();
                Poll::Ready(WriterStep::Write(Batch::InBuffer))
            }
            Phase::Finishing => Poll::Ready(WriterStep::Finish),
            Phase::Open => {
                state.writer = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Rejects new frames; queued ones are still written.
    pub(super) fn begin_finish(&self) {
        self.advance(Phase::Open, Phase::Finishing);
    }

    /// Records that the other side has acknowledged all frames.
    pub(super) fn set_finished(&self) {
        self.advance(Phase::Finishing, Phase::Finished);
    }

    /// Records that the connection has ended, and discards the queued frames.
    pub(super) fn close(&self) {
        let mut state = self.state();
        (state.large, state.large_bytes, state.waiting) = Default::default();
        let from = state.phase;
        drop(state);
        if from != Phase::Finished {
            self.advance(from, Phase::Closed);
        }
    }

    /// Waits until the outbox has ended. Returns whether the other side has acknowledged all frames.
    pub(super) async fn ended(&self) -> bool {
        loop {
            let listener = self.ended.listen();
            match self.state().phase {
                Phase::Finished => return true,
                Phase::Closed => return false,
                Phase::Open | Phase::Finishing => {}
            }
            listener.await;
        }
    }

    fn advance(&self, from: Phase, to: Phase) {
        let mut state = self.state();
        // `Closed` replaces every phase except `Finished`, even if the phase is no longer `from`.
        if state.phase == from || (to == Phase::Closed && state.phase != Phase::Finished) {
            state.phase = to;
        }
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        self.ended.notify(usize::MAX);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panicking encoder poisons the lock, but [`AppendGuard`] has removed its incomplete frame.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Guarded<G> {
    batch: Vec<u8>,
    _guard: G,
}

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}

/// Rolls back an append to a buffer unless it is committed, even if the encoder panics. An incomplete frame
/// would make everything after it unreadable.
struct AppendGuard<'a> {
    buffer: &'a mut Vec<u8>,
    start: usize,
    is_committed: bool,
}

impl<'a> AppendGuard<'a> {
    fn begin(buffer: &'a mut Vec<u8>) -> AppendGuard<'a> {
        let start = buffer.len();
        AppendGuard { buffer, start, is_committed: false }
    }

    fn commit(&mut self) {
        self.is_committed = true;
    }
}

impl Drop for AppendGuard<'_> {
    fn drop(&mut self) {
        if !self.is_committed {
            self.buffer.truncate(self.start);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    fn take(outbox: &Outbox, buffer: &mut Vec<u8>) -> Poll<WriterStep> {
        outbox.poll_take(&mut Context::from_waker(Waker::noop()), buffer)
    }

    #[test]
    fn queued_frames_are_taken_as_one_batch_and_count_until_written() {
        let outbox = Outbox::new(10, 20);
        let mut buffer = Vec::new();
        assert!(take(&outbox, &mut buffer).is_pending());
        for payload in [b"a", b"b"] {
            outbox.push(|out| out.extend_from_slice(payload)).unwrap();
        }
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Write(Batch::InBuffer)));
        assert_eq!(buffer, [1, 0, 0, 0, b'a', 1, 0, 0, 0, b'b']);
        assert_eq!(outbox.queued_bytes(), 10);
        outbox.push(|out| out.extend_from_slice(&[0; 6])).unwrap();
        assert_eq!(outbox.push(|_| ()), Err(PushError::Full));
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Write(Batch::InBuffer)));
        assert_eq!(outbox.queued_bytes(), 10);
    }

    #[test]
    fn large_frame_ends_its_batch_and_keeps_its_place() {
        let (outbox, mut buffer, mut frames) = (Outbox::new(1 << 20, 1 << 20), Vec::new(), Vec::new());
        for payload in [&b"a"[..], &[7; LARGE_BYTES + 1], b"b"] {
            outbox.push(|out| out.extend_from_slice(payload)).unwrap();
            frame::append(&mut frames, |out| out.extend_from_slice(payload));
        }
        let (first, second) = frames.split_at(frames.len() - 5);
        assert_eq!(
            take(&outbox, &mut buffer),
            Poll::Ready(WriterStep::Write(Batch::Large(first.to_vec().into())))
        );
        assert_eq!(outbox.queued_bytes(), frames.len());
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Write(Batch::InBuffer)));
        assert_eq!((&buffer[..], outbox.queued_bytes()), (second, 5));
    }

    #[test]
    fn refused_frame_and_panicking_encoder_leave_no_bytes() {
        let outbox = Outbox::new(3, 100);
        outbox.push(|out| out.push(1)).unwrap();
        let long = outbox.push(|out| out.extend_from_slice(&[0; 4]));
        assert_eq!(long, Err(PushError::TooLong { bytes: 4, max: 3 }));
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            outbox.push(|out| {
                out.push(9);
                panic!("on purpose");
            })
        }));
        assert!(panicked.is_err());
        outbox.push(|out| out.push(2)).unwrap();
        let mut buffer = Vec::new();
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Write(Batch::InBuffer)));
        assert_eq!(buffer, [1, 0, 0, 0, 1, 1, 0, 0, 0, 2]);
    }

    #[test]
    fn finish_writes_queued_frames_and_rejects_new_ones() {
        let outbox = Outbox::new(10, 100);
        outbox.push(|out| out.push(1)).unwrap();
        outbox.begin_finish();
        assert_eq!(outbox.push(|_| ()), Err(PushError::Closed));
        let mut buffer = Vec::new();
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Write(Batch::InBuffer)));
        assert_eq!(take(&outbox, &mut buffer), Poll::Ready(WriterStep::Finish));
        outbox.set_finished();
        outbox.close();
        assert!(async_std::task::block_on(outbox.ended()));
    }
}
