//! The cost of a replica's reads and durable writes, below the protocol.
//!
//! `cargo bench --bench disk` takes about two minutes. It loads one disk with `STARLING_KEYS` (1,000,000)
//! values of `STARLING_VALUE_BYTES` (1,024), overwrites random keys for `STARLING_ROUNDS` (3) times that many
//! writes, reads random keys, and reopens the disk. CPU time and written bytes include all threads.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use starling::disk::{Disk, DiskOptions};
use starling::protocol::causality::{Applied, Change, Dot, OperationId, Put, PutKind, Record};
use starling::protocol::id::Actor;
use starling::protocol::ring::slot::Slot;
use starling::protocol::rng::Rng;
use starling::protocol::time::{Timestamp, WallTime};
use starling::protocol::wire::count::Count;
use starling::storage::op::{DiskReply, DiskRequest, Ticket};

/// The allocator of the `starling` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const IN_FLIGHT: u64 = 64;
const READS: u64 = 200_000;

/// Writes rotate through this many coordinators, which sets the size of the version vectors.
const ACTORS: u64 = 3;

fn main() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let (keys, rounds) = (setting("STARLING_KEYS", 1_000_000), setting("STARLING_ROUNDS", 3));
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = || Disk::open(folder.path(), DiskOptions::default(), || {}).unwrap();
    let mut rng = Rng::from_number(1);
    let value = Bytes::from_iter((0..setting("STARLING_VALUE_BYTES", 1_024)).map(|_| rng.bits() as u8));
    let mut disk = open();

    println!("| phase | operations/s | CPU, µs | bytes written per operation | memory, MiB | disk, MiB |");
    println!("| --- | --- | --- | --- | --- | --- |");
    measure("load", &mut disk, keys, |number| put(key(number), number, &value));
    for round in 1..=rounds {
        let overwrite = |number| put(key(rng.below(keys)), round * keys + number, &value);
        measure("overwrite", &mut disk, keys, overwrite);
    }
    for (phase, with_record) in [("read", true), ("digest read", false)] {
        measure(phase, &mut disk, READS, |_| {
            let key = key(rng.below(keys));
            DiskRequest::ReadHash { slot: Slot::of_key(&key), key, with_record }
        });
    }

    disk.close().unwrap();
    let started = Instant::now();
    let mut disk = open();
    let opened = started.elapsed();
    while !disk.is_verified() {
        wait(&mut disk);
    }
    assert!(disk.untrusted_slots().is_empty());
    println!("reopened in {opened:.1?}, verified after {:.1?}", started.elapsed());
}

fn key(number: u64) -> Bytes {
    format!("key-{number:010}").into()
}

/// A put that supersedes all puts with a lower `sequence`.
fn put(key: Bytes, sequence: u64, value: &Bytes) -> DiskRequest {
    let dot = |actor, at| Dot { actor: Actor(actor + 1), at: Timestamp(at) };
    let put = Put {
        context: (0..ACTORS).map(|actor| dot(actor, sequence)).collect(),
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(Some(value.clone())),
            dot(sequence % ACTORS, sequence + 1),
            OperationId { started: WallTime(sequence), nonce: sequence },
        )
    };
    DiskRequest::Update { slot: Slot::of_key(&key), key, change: Change::Put(put) }
}

/// Runs `count` requests, in batches as a node does, and prints a row.
fn measure(phase: &str, disk: &mut Disk, count: u64, mut request: impl FnMut(u64) -> DiskRequest) {
    let (started, (cpu_before, written_before)) = (Instant::now(), resource_usage());
    let (mut replies, mut last) = (Vec::new(), disk.durable());
    for first in (0..count).step_by(IN_FLIGHT as usize) {
        let requests = Vec::from_iter((first..count.min(first + IN_FLIGHT)).map(&mut request));
        disk.prefetch(requests.iter());
        for request in requests {
            while disk.is_saturated() {
                wait(disk);
            }
            disk.submit(Ticket(0), request, &mut replies).unwrap();
            match replies.pop() {
                Some(DiskReply::Applied { lsn, applied: Applied::Changed { .. }, .. }) => last = lsn,
                Some(DiskReply::ReadHash { found: Some(_), .. }) => {}
                other => panic!("unexpected reply: {other:?}"),
            }
        }
        while disk.durable() < last {
            wait(disk);
        }
    }
    let (seconds, (cpu, written)) = (started.elapsed().as_secs_f64(), resource_usage());
    let (_, disk_bytes) = disk.counts().into_iter().find(|(count, _)| *count == Count::DiskBytes).unwrap();
    println!(
        "| {phase} | {:.0} | {:.1} | {:.0} | {} | {} |",
        count as f64 / seconds,
        (cpu - cpu_before) / count as f64,
        (written - written_before) / count as f64,
        resident_mib(),
        disk_bytes >> 20,
    );
}

fn wait(disk: &mut Disk) {
    disk.wait(Duration::from_secs(1), &mut Vec::new()).unwrap();
}

/// This process's CPU time in microseconds and, on Linux, the bytes it has written to disk.
fn resource_usage() -> (f64, f64) {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    ((usage.user_time() + usage.system_time()).num_microseconds() as f64, usage.block_writes() as f64 * 512.0)
}

fn resident_mib() -> u64 {
    let ps =
        std::process::Command::new("ps").args(["-o", "rss=", "-p", &std::process::id().to_string()]).output();
    String::from_utf8_lossy(&ps.unwrap().stdout).trim().parse::<u64>().unwrap() / 1_024
}
