//! The queue between the file reader and the workers.
//!
//! All workers share one queue, so none is idle while another has a backlog. A record is held back while
//! another with the same key is in flight, so that the lines for each key are written in order.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use async_std::channel::{Receiver, Sender, unbounded};

use super::load::Job;

/// The queue is full when its keys and values reach this size.
const BYTES_MAX: u64 = 32 << 20;

/// The queue is also full when its number of records reaches the in-flight limit times this factor.
const JOBS_PER_IN_FLIGHT: usize = 4;

/// Records that have been read but have not finished loading.
pub(super) struct JobQueue {
    ready: Sender<Job>,
    /// For each key that has a record in flight, the later records with the same key. Indexed by key hash.
    held_back: BTreeMap<u64, VecDeque<Job>>,
    jobs: usize,
    jobs_max: usize,
    bytes: u64,
}

impl JobQueue {
    /// Creates a queue sized for `in_flight` concurrent records, and the receiver that the workers read from.
    pub(super) fn new(in_flight: usize) -> (JobQueue, Receiver<Job>) {
        let (ready, receiver) = unbounded();
        (
            JobQueue {
                ready,
                held_back: BTreeMap::new(),
                jobs: 0,
                jobs_max: in_flight * JOBS_PER_IN_FLIGHT,
                bytes: 0,
            },
            receiver,
        )
    }

    /// Whether the reader has to wait.
    pub(super) fn is_full(&self) -> bool {
        self.jobs >= self.jobs_max || self.bytes >= BYTES_MAX
    }

    pub(super) fn push(&mut self, job: Job) {
        self.jobs += 1;
        self.bytes += job.bytes();
        match self.held_back.entry(job.key_hash()) {
            Entry::Occupied(mut held_back) => held_back.get_mut().push_back(job),
            Entry::Vacant(place) => {
                place.insert(VecDeque::new());
                // If the workers have exited, the import notices when their event channel closes.
                let _ = self.ready.try_send(job);
            }
        }
    }

    /// Closes the queue. The workers exit once it is empty.
    pub(super) fn close(&self) {
        self.ready.close();
    }

    /// Marks a record as finished, and returns the next record with the same key. The caller must see to it
    /// that the returned record is loaded. That cannot be left to the file reader, which may be blocked on
    /// its input.
    pub(super) fn finish(&mut self, job: &Job) -> Option<Job> {
        self.jobs -= 1;
        self.bytes -= job.bytes();
        let next = self.held_back.get_mut(&job.key_hash())?.pop_front();
        if next.is_none() {
            self.held_back.remove(&job.key_hash());
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::record::KeyValue;

    fn job(line: u64, key: &'static str, bytes: usize) -> Job {
        Job {
            pair: KeyValue { key: key.into(), value: vec![0; bytes].into(), ..KeyValue::default() },
            line,
            position: line,
            doubt: None,
        }
    }

    #[test]
    fn records_of_one_key_are_serialised_without_blocking_other_keys() {
        let (mut queue, ready) = JobQueue::new(1);
        (1..).zip(["a", "a", "b", "a"]).for_each(|(line, key)| queue.push(job(line, key, 0)));
        assert!(queue.is_full());
        let (a, b) = (ready.try_recv().unwrap(), ready.try_recv().unwrap());
        assert!(b.line == 3 && ready.is_empty());
        let lines: Vec<u64> =
            std::iter::successors(Some(a), |job| queue.finish(job)).map(|job| job.line).collect();
        assert_eq!(lines, [1, 2, 4]);
        queue.push(job(5, "a", 0));
        assert_eq!(ready.try_recv().unwrap().line, 5);
    }

    #[test]
    fn a_few_large_records_fill_the_queue() {
        let (mut queue, ready) = JobQueue::new(512);
        queue.push(job(1, "a", 32 << 20));
        assert!(queue.is_full());
        queue.finish(&ready.try_recv().unwrap());
        assert!(!queue.is_full());
    }
}
