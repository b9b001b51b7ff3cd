//! The delay line: holds back datagrams for fault injection and sends them in order of due time.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use quinn::udp::{EcnCodepoint, Transmit};

use super::faults::Faults;
use super::socket::RawSocket;

/// The line's capacity. Further datagrams are dropped and counted, like in a router with a full queue.
const HELD_BYTES_MAX: usize = 32 << 20;

/// The delay before retrying a send when the kernel's buffer is full.
const RETRY_AFTER: Duration = Duration::from_millis(1);

/// Delays datagrams and sends them when they are due. Dropping it discards the datagrams that it holds.
#[derive(Debug)]
pub(super) struct DelayLine {
    shared: Arc<DelayQueue>,
}

#[derive(Debug)]
struct DelayQueue {
    queue: Mutex<Queue>,
    /// Notified when a datagram with an earlier due time was pushed, or the line was closed.
    changed: Event,
    faults: Arc<Faults>,
}

#[derive(Debug, Default)]
struct Queue {
    /// Sorted by due time, then by push number, which keeps datagrams with the same due time in order.
    datagrams: BTreeMap<(Instant, u64), Datagram>,
    pushed_count: u64,
    bytes: usize,
    /// The socket is closed; datagrams in the queue are discarded.
    is_closed: bool,
}

#[derive(Debug)]
struct Datagram {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    contents: Vec<u8>,
}

impl DelayLine {
    /// Starts an empty line that sends through `raw`.
    pub(super) fn start(raw: Arc<RawSocket>, faults: &Arc<Faults>) -> DelayLine {
        let shared = Arc::new(DelayQueue {
            queue: Mutex::default(),
            changed: Event::new(),
            faults: Arc::clone(faults),
        });
        async_std::task::spawn(run_delay_line(Arc::clone(&shared), raw));
        DelayLine { shared }
    }

    /// Sends a copy of `datagram` after `delay`.
    pub(super) fn push(&self, delay: Duration, datagram: &Transmit<'_>) {
        let due = Instant::now() + delay;
        let is_first = {
            let mut queue = self.shared.queue();
            if queue.bytes + datagram.contents.len() > HELD_BYTES_MAX {
                drop(queue);
                self.shared.faults.count_overflow();
                return;
            }
            queue.pushed_count += 1;
            queue.bytes += datagram.contents.len();
            let key = (due, queue.pushed_count);
            let copy = Datagram {
                destination: datagram.destination,
                ecn: datagram.ecn,
                src_ip: datagram.src_ip,
                contents: datagram.contents.to_vec(),
            };
            queue.datagrams.insert(key, copy);
            queue.datagrams.first_key_value().is_some_and(|(first, _)| *first == key)
        };
        if is_first {
            self.shared.changed.notify(1);
        }
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.shared.changed.notify(usize::MAX);
    }
}

impl DelayQueue {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // No code panics while it holds the lock, and the queue would be consistent even then.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends all datagrams that are due at `now`. If any remain, returns when to call this again.
    fn send_due(&self, raw: &RawSocket, now: Instant) -> Option<Instant> {
        let mut queue = self.queue();
        while let Some(first) = queue.datagrams.first_entry() {
            if first.key().0 > now {
                return Some(first.key().0);
            }
            let datagram = first.get();
            let transmit = Transmit {
                destination: datagram.destination,
                ecn: datagram.ecn,
                contents: &datagram.contents,
                segment_size: None,
                src_ip: datagram.src_ip,
            };
            if raw.send(&transmit).is_err() {
                return Some(now + RETRY_AFTER);
            }
            let sent = first.remove();
            queue.bytes -= sent.contents.len();
        }
        None
    }
}

/// The task that sends the datagrams of one line.
async fn run_delay_line(shared: Arc<DelayQueue>, raw: Arc<RawSocket>) {
    loop {
        // Registering the listener before the check ensures that no change in between is missed.
        let changed = shared.changed.listen();
        if shared.queue().is_closed {
            return;
        }
        match shared.send_due(&raw, Instant::now()) {
            None => changed.await,
            Some(due) => {
                futures_lite::future::or(changed, async {
                    Timer::at(due).await;
                })
                .await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use starling_core::rng::Rng;

    use super::*;

    fn line() -> (DelayLine, Arc<Faults>, Arc<RawSocket>) {
        let raw = Arc::new(RawSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let faults = Arc::new(Faults::new(Rng::from_number(1)));
        (DelayLine::start(Arc::clone(&raw), &faults), faults, raw)
    }

    fn datagram(destination: SocketAddr, contents: &[u8]) -> Transmit<'_> {
        Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }
    }

    #[test]
    fn datagrams_leave_in_order_of_due_time() {
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let to = receiver.local_addr().unwrap();
        let (line, ..) = line();
        let start = Instant::now();
        for (millis, contents) in [(150, b"c"), (50, b"a"), (100, b"b"), (150, b"d")] {
            line.push(Duration::from_millis(millis), &datagram(to, contents));
        }
        let mut arrived = Vec::new();
        for expected_after in [50, 100, 150, 150] {
            let mut buffer = [0; 10];
            let (bytes, _) = receiver.recv_from(&mut buffer).unwrap();
            assert!(start.elapsed() >= Duration::from_millis(expected_after));
            arrived.extend_from_slice(&buffer[..bytes]);
        }
        assert_eq!(arrived, b"abcd");
    }

    #[test]
    fn delay_line_counts_overflows_and_releases_its_socket_on_drop() {
        let (line, faults, raw) = line();
        let contents = vec![0; 60_000];
        let to = "127.0.0.1:9".parse().unwrap();
        let fits = HELD_BYTES_MAX / contents.len();
        for _ in 0..fits + 3 {
            line.push(Duration::from_secs(1_000), &datagram(to, &contents));
        }
        assert_eq!(faults.injected().overflowed, 3);
        drop(line);
        let deadline = Instant::now() + Duration::from_secs(10);
        while Arc::strong_count(&raw) > 1 {
            assert!(Instant::now() < deadline, "the delay line's task did not exit");
            std::thread::yield_now();
        }
    }
}
