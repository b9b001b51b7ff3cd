//! Collects the messages that the lab's nodes report. Each node process has a socket to the lab as its stdin,
//! and reports nothing until the web page follows a key.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::codec;
use starling_core::wire::frame::{self, CLIENT_REQUEST_BYTES_MAX, FrameReader};
use starling_core::wire::tap::{Follow, Purpose, Sighting};
use starling_scenario::snapshot::{Labels, Message, MessageLog};

/// The number of messages to keep. The page gets all of them with every snapshot.
const MESSAGES_MAX: usize = 300;

/// A paused node does not read its socket, so a write can block once the buffer is full.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// Several browser tabs may each follow a key. The nodes report those that were asked for within this time,
/// up to this many.
const INTEREST_SPAN: Duration = Duration::from_secs(5);
const INTERESTS_MAX: usize = 8;

/// The nodes of a lab reject longer keys.
const KEY_BYTES_MAX: usize = 4 << 10;

/// The name of a client that is not one of the lab's own.
pub const OTHER_CLIENT: &str = "client";

/// The recent messages about the followed keys.
#[derive(Debug)]
pub struct Messages {
    log: Arc<Mutex<MessageLog>>,
    /// The sockets that have a reader thread, and what each was last asked to follow.
    sockets: Vec<(Arc<UnixStream>, Follow)>,
    /// Each key that a page follows, whether it shows gossip, and when it last asked. Oldest first.
    interests: Vec<(Bytes, bool, Instant)>,
}

impl Default for Messages {
    fn default() -> Messages {
        Messages {
            log: Arc::new(Mutex::new(MessageLog::new(MESSAGES_MAX))),
            sockets: Vec::new(),
            interests: Vec::new(),
        }
    }
}

impl Messages {
    /// Asks the processes behind these sockets to report the messages about a key, and perhaps gossip.
    pub fn follow(&mut self, sockets: &[Arc<UnixStream>], key: &str, gossip: bool) {
        let follow = &self.add_interest(key, gossip);
        self.sockets.retain(|(known, _)| sockets.iter().any(|socket| Arc::ptr_eq(socket, known)));
        for socket in sockets {
            if !self.sockets.iter().any(|(known, _)| Arc::ptr_eq(socket, known)) {
                let _ = socket.set_write_timeout(Some(WRITE_TIMEOUT));
                let (reader, log) = (Arc::clone(socket), Arc::clone(&self.log));
                std::thread::spawn(move || read_sightings(&reader, &log));
                self.sockets.push((Arc::clone(socket), Follow::default()));
            }
        }
        let mut request = Vec::new();
        frame::append(&mut request, |out| codec::encode_into(follow, out));
        for (socket, asked) in self.sockets.iter_mut().filter(|(_, asked)| asked != follow) {
            if (&**socket).write_all(&request).is_ok() {
                asked.clone_from(follow);
            }
        }
    }

    /// Returns what all pages together want to follow.
    fn add_interest(&mut self, key: &str, gossip: bool) -> Follow {
        self.interests.retain(|(other, shows_gossip, asked)| {
            asked.elapsed() < INTEREST_SPAN && (other != key || *shows_gossip != gossip)
        });
        if key.len() <= KEY_BYTES_MAX {
            self.interests.push((key.to_owned().into(), gossip, Instant::now()));
        }
        self.interests.drain(..self.interests.len().saturating_sub(INTERESTS_MAX));
        let keys = BTreeSet::from_iter(self.interests.iter().map(|(key, ..)| key.clone()));
        Follow { keys: Vec::from_iter(keys), gossip: self.interests.iter().any(|(_, gossip, _)| *gossip) }
    }

    /// The messages, in the order in which they were sent. Times are in microseconds since the Unix epoch.
    #[must_use]
    pub fn recent(&self) -> Vec<Message> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).messages()
    }
}

/// Runs until the node's process exits.
fn read_sightings(mut socket: &UnixStream, log: &Mutex<MessageLog>) {
    let (mut reader, mut frames) = (FrameReader::new(CLIENT_REQUEST_BYTES_MAX), Vec::new());
    let mut chunk = [0; 16 << 10];
    while let Ok(length @ 1..) = socket.read(&mut chunk) {
        let _ = reader.feed(Bytes::copy_from_slice(&chunk[..length]), &mut frames);
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        for (at_us, sighting) in
            frames.drain(..).filter_map(|frame| codec::decode::<(u64, Sighting)>(&frame).ok())
        {
            // Only lessons show the hash tree, and its regular messages would push the others out of the log.
            if sighting.purpose != Purpose::Hashes {
                log.add(at_us, &sighting, &AsText);
            }
        }
    }
}

struct AsText;

impl Labels for AsText {
    fn key(&self, key: &[u8]) -> String {
        self.value(key)
    }

    fn value(&self, value: &[u8]) -> String {
        String::from_utf8_lossy(value).into_owned()
    }

    fn client(&self, _session: u64) -> String {
        OTHER_CLIENT.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_do_not_cancel_each_other() {
        let mut messages = Messages::default();
        messages.add_interest("b", true);
        let both = Follow { keys: vec!["a".into(), "b".into()], gossip: true };
        assert_eq!(
            [messages.add_interest("a", false), messages.add_interest("b", true)],
            [both.clone(), both]
        );
    }
}
