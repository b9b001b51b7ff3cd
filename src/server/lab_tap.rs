//! Connects a lab node's [`Tap`] to the lab, over a Unix socket. The lab sends a [`Follow`] whenever its web
//! page follows another key, and the node replies with a stream of timed [`Sighting`]s.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use starling_core::codec;
use starling_core::wire::frame::{self, CLIENT_REQUEST_BYTES_MAX, FrameReader};
use starling_core::wire::tap::{Follow, Sighting};
use starling_protocol::tap::Tap;

/// If the lab falls further behind than this, sightings are dropped, so that it cannot slow the node down.
const QUEUE_MAX: usize = 4_096;

/// The node's end of the connection.
#[derive(Clone, Debug)]
pub struct LabTap {
    tap: Arc<Mutex<Tap>>,
    /// Sightings, with their times in microseconds since the Unix epoch.
    queue: SyncSender<(u64, Sighting)>,
}

impl LabTap {
    /// Serves the lab on two new threads. Calls `on_close` once the lab has closed the socket.
    pub fn start(socket: UnixStream, on_close: impl FnOnce() + Send + 'static) -> LabTap {
        let (queue, sightings) = sync_channel::<(u64, Sighting)>(QUEUE_MAX);
        let tap = LabTap { tap: Arc::default(), queue };
        let (reader, writer) = (tap.clone(), Arc::new(socket));
        let socket = Arc::clone(&writer);
        std::thread::spawn(move || {
            reader.read_requests(&socket);
            on_close();
        });
        std::thread::spawn(move || {
            sightings.iter().try_for_each(|sighting| {
                let mut bytes = Vec::new();
                frame::append(&mut bytes, |out| codec::encode_into(&sighting, out));
                (&*writer).write_all(&bytes)
            })
        });
        tap
    }

    fn read_requests(&self, mut socket: &UnixStream) {
        let (mut reader, mut frames) = (FrameReader::new(CLIENT_REQUEST_BYTES_MAX), Vec::new());
        let mut chunk = [0; 4_096];
        while let Ok(length @ 1..) = socket.read(&mut chunk) {
            let _ = reader.feed(Bytes::copy_from_slice(&chunk[..length]), &mut frames);
            for follow in frames.drain(..).filter_map(|frame| codec::decode::<Follow>(&frame).ok()) {
                self.tap.lock().unwrap_or_else(PoisonError::into_inner).follow(follow);
            }
        }
    }

    /// Reports whatever `look` finds.
    pub(super) fn observe(&self, look: impl FnOnce(&mut Tap) -> Option<Sighting>) {
        if let Some(sighting) = look(&mut self.tap.lock().unwrap_or_else(PoisonError::into_inner)) {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let _ = self.queue.try_send((now.as_micros() as u64, sighting));
        }
    }
}
