//! Space amplification: a store's disk usage under repeated updates, compared with its live data.
//!
//! `cargo bench --bench space` takes two minutes. `STARLING_KEYS` (100,000), `STARLING_ROUNDS` (10) and
//! `STARLING_VALUE_BYTES` (100) set the size, and `STARLING_COMPACT_PERCENT=0` disables compaction.
//! `STARLING_MODE` selects one of two modes, each of which runs in its own directory:
//!
//! * `overwrite` writes all keys once, then overwrites them in each round.
//! * `remove` writes and removes all keys in each round, as tombstone GC does.
//!
//! After each round, the sizes of the log and the store are printed next to the live data.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling::disk::{Disk, DiskOptions};
use starling::protocol::causality::{Applied, Change, Dot, OperationId, Put, PutKind, VersionVector};
use starling::protocol::id::{Actor, Lsn};
use starling::protocol::ring::slot::Slot;
use starling::protocol::rng::Rng;
use starling::protocol::time::{Timestamp, WallTime};
use starling::protocol::wire::count::Count;
use starling::storage::op::{DiskReply, DiskRequest, Stored, Ticket};

fn main() {
    let setting =
        |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let keys = setting("STARLING_KEYS", 100_000);
    let rounds = setting("STARLING_ROUNDS", 10);
    let value_bytes = setting("STARLING_VALUE_BYTES", 100) as usize;
    let default = DiskOptions::default();
    let compact_percent = setting("STARLING_COMPACT_PERCENT", default.compact_percent);
    // Flush every version to the store, as happens when the keys do not fit in the memtable.
    let options = DiskOptions { compact_percent, memtable_bytes: 0, ..default };
    println!(
        "{keys} keys of 16 bytes, values of {value_bytes} bytes. In MiB: keys and values, live data in the store, \
         log, store, peak of log plus store; then the ratio of store size to live data, and the number \
         of compactions"
    );
    let modes = std::env::var("STARLING_MODE").unwrap_or_default();
    for removes in [false, true] {
        if modes.is_empty() || modes == if removes { "remove" } else { "overwrite" } {
            churn(keys, rounds, value_bytes, removes, options.clone());
        }
    }
}

struct Churn {
    disk: Disk,
    rng: Rng,
    version: u64,
    waiting: VecDeque<(Lsn, Instant)>,
    latencies: Vec<u64>,
    replies: Vec<DiskReply>,
    folder: PathBuf,
    peak_checked_at: Instant,
    peak: u64,
}

impl Churn {
    fn key(number: u64) -> Bytes {
        let mut rng = Rng::from_number(number);
        [rng.bits().to_le_bytes(), rng.bits().to_le_bytes()].concat().into()
    }

    /// Records the peak disk usage.
    fn update_peak(&mut self) {
        if self.peak_checked_at.elapsed() >= Duration::from_millis(250) {
            self.peak_checked_at = Instant::now();
            self.peak = self.peak.max(disk_usage(&self.folder));
        }
    }

    /// Processes the disk's replies, and waits until fewer than `in_flight` updates are in progress and the backlog is
    /// below its limit.
    fn wait_for_capacity(&mut self, in_flight: usize) {
        while self.waiting.len() >= in_flight.max(1) || self.disk.is_saturated() {
            self.disk.wait(Duration::from_millis(100), &mut self.replies).unwrap();
            self.replies.clear();
            self.update_peak();
            let durable = self.disk.durable();
            while let Some((_, begun)) = self.waiting.pop_front_if(|(lsn, _)| *lsn <= durable) {
                self.latencies.push(begun.elapsed().as_micros() as u64);
            }
            if self.waiting.is_empty() && !self.disk.is_saturated() {
                break;
            }
        }
    }

    fn read(&mut self, key: &Bytes) -> Stored {
        let (slot, key) = (Slot::of_key(key), key.clone());
        self.disk.submit(Ticket(0), DiskRequest::Read { slot, key }, &mut self.replies).unwrap();
        match self.replies.pop() {
            Some(DiskReply::Read { stored, .. }) => stored,
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, number: u64, value_bytes: usize) {
        let key = Churn::key(number);
        self.wait_for_capacity(256);
        let begun = Instant::now();
        let context = match self.read(&key) {
            Stored::Present(record) => record.context().clone(),
            _ => VersionVector::default(),
        };
        let mut value = Vec::with_capacity(value_bytes + 8);
        while value.len() < value_bytes {
            value.extend(self.rng.bits().to_le_bytes());
        }
        value.truncate(value_bytes);
        self.version += 1;
        let dot = Dot { actor: Actor(1), at: Timestamp(self.version) };
        // Space the operations out so that a record remembers only one, like a key that is rarely written.
        let operation = OperationId { started: WallTime(self.version * 100), nonce: self.version };
        let put = Put { context, ..Put::new(PutKind::plain(Some(value.into())), dot, operation) };
        let (ticket, slot) = (Ticket(self.version), Slot::of_key(&key));
        let request = DiskRequest::Update { slot, key, change: Change::Put(put) };
        self.disk.submit(ticket, request, &mut self.replies).unwrap();
        match self.replies.pop() {
            Some(DiskReply::Applied { lsn, applied: Applied::Changed { .. }, .. }) => {
                self.waiting.push_back((lsn, begun));
            }
            other => panic!("{other:?}"),
        }
    }

    fn remove(&mut self, number: u64) {
        let key = Churn::key(number);
        self.wait_for_capacity(256);
        let begun = Instant::now();
        let Stored::Present(record) = self.read(&key) else { panic!("key {number} is missing") };
        let lsn = self.disk.remove(Slot::of_key(&key), key.clone(), record.hash(&key)).unwrap().unwrap();
        self.waiting.push_back((lsn, begun));
    }

    fn wait_until_flushed(&mut self) {
        self.wait_for_capacity(1);
        self.run_until(|disk| disk.flushed_through() >= disk.durable());
    }

    fn run_until(&mut self, done: impl Fn(&Disk) -> bool) {
        let begun = Instant::now();
        while !done(&self.disk) && begun.elapsed() < Duration::from_secs(120) {
            self.disk.wait(Duration::from_millis(100), &mut self.replies).unwrap();
            self.replies.clear();
            self.update_peak();
        }
    }

    fn count(&self, wanted: Count) -> u64 {
        self.disk.counts().iter().find(|(count, _)| *count == wanted).unwrap().1
    }

    fn print_row(&mut self, what: &str, live: u64, updates: u64, begun: Instant) {
        let seconds = begun.elapsed().as_secs_f64();
        let log = disk_usage(&self.folder.join("log"));
        let all = disk_usage(&self.folder);
        self.latencies.sort_unstable();
        let latencies = &self.latencies;
        let at = |share: usize| latencies.get(latencies.len() * share / 1_000).copied().unwrap_or_default();
        println!(
            "{what:<20} {:>7.1} {:>7.1} {:>7.1} {:>7.1} {:>7.1} {:>6.2} {:>4} {:>9.0} {:>8} {:>8} {:>6}",
            mib(live),
            mib(self.count(Count::LiveBytes)),
            mib(log),
            mib(all - log),
            mib(self.peak.max(all)),
            (all - log) as f64 / self.count(Count::LiveBytes).max(1) as f64,
            self.count(Count::DiskCompactions),
            updates as f64 / seconds,
            at(500),
            at(990),
            resident_mib(),
        );
        self.latencies.clear();
        self.peak = 0;
    }
}

fn churn(keys: u64, rounds: u64, value_bytes: usize, removes: bool, options: DiskOptions) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let disk = Disk::open(folder.path(), options, || {}).unwrap();
    let mut churn = Churn {
        disk,
        rng: Rng::from_number(7),
        version: 0,
        waiting: VecDeque::new(),
        latencies: Vec::new(),
        replies: Vec::new(),
        folder: folder.path().to_owned(),
        peak_checked_at: Instant::now(),
        peak: 0,
    };
    let live = keys * (16 + value_bytes as u64);
    println!(
        "{:<20} {:>7} {:>7} {:>7} {:>7} {:>7} {:>6} {:>4} {:>9} {:>8} {:>8} {:>6}",
        if removes { "written and removed" } else { "overwritten" },
        "data",
        "stored",
        "log",
        "store",
        "peak",
        "times",
        "new",
        "updates/s",
        "p50 us",
        "p99 us",
        "RSS"
    );
    for round in 0..=rounds {
        let begun = Instant::now();
        (0..keys).for_each(|number| churn.write(number, value_bytes));
        churn.wait_until_flushed();
        churn.print_row(&format!("round {round}, written"), live, keys, begun);
        if removes {
            let begun = Instant::now();
            (0..keys).for_each(|number| churn.remove(number));
            churn.wait_until_flushed();
            churn.print_row(&format!("round {round}, removed"), 0, keys, begun);
        }
    }
    // Wait long enough to include the compaction that follows the next checkpoint.
    let begun = Instant::now();
    churn.run_until(|_| begun.elapsed() > Duration::from_secs(45));
    churn.print_row("45 s later", if removes { 0 } else { live }, 0, begun);
    churn.disk.close().unwrap();
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The bytes on disk of a directory and everything in it.
fn disk_usage(folder: &Path) -> u64 {
    let mut bytes = 0;
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(file) if file.is_dir() => bytes += disk_usage(&entry.path()),
            // Files that sled has just removed count as zero.
            file => bytes += file.map_or(0, |file| file.blocks() * 512),
        }
    }
    bytes
}

fn resident_mib() -> u64 {
    let ps =
        std::process::Command::new("ps").args(["-o", "rss=", "-p", &std::process::id().to_string()]).output();
    String::from_utf8_lossy(&ps.unwrap().stdout).trim().parse::<u64>().unwrap() / 1_024
}
