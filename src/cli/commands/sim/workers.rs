//! Runs seeds in parallel. Reports are delivered in seed order, regardless of the number of threads.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use starling_sim::campaign::SeedOrder;
use starling_sim::{Options, Report};

/// The maximum time between two events.
const TICK: Duration = Duration::from_millis(200);

/// The default number of threads: one for each core.
pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

pub(super) enum CampaignEvent {
    /// A seed has finished, possibly out of order. Holds its virtual duration.
    Ran(Duration),
    /// The next report in seed order.
    Next(Box<Report>),
    /// Nothing happened for a while.
    Tick,
}

/// Runs the seeds on `jobs` threads until all are done or `stop` is set. Seeds in progress run to completion.
pub(super) fn run_all(
    seeds: Range<u64>,
    jobs: usize,
    stop: &AtomicBool,
    options: impl Fn(u64) -> Options + Sync,
    mut on_event: impl FnMut(CampaignEvent),
) {
    let mut order = SeedOrder::from(seeds.start);
    let next = AtomicU64::new(seeds.start);
    // The bounded channel applies backpressure while the receiver is busy, for example shrinking a failing
    // run.
    let (sender, receiver) = sync_channel::<Report>(256);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            let (sender, next, options) = (sender.clone(), &next, &options);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || sender.send(starling_sim::run(&options(seed))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        loop {
            match receiver.recv_timeout(TICK) {
                Ok(report) => {
                    on_event(CampaignEvent::Ran(report.simulated));
                    order.put(report.options.seed, report);
                    while let Some(report) = order.take() {
                        on_event(CampaignEvent::Next(Box::new(report)));
                    }
                }
                Err(RecvTimeoutError::Timeout) => on_event(CampaignEvent::Tick),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(jobs: usize, stop_at: u64) -> Vec<u64> {
        let stop = AtomicBool::new(false);
        let mut seen = Vec::new();
        let options = |seed| {
            let mut options = Options::new(seed);
            options.duration = Duration::from_millis(100);
            options
        };
        run_all(3..15, jobs, &stop, options, |news| {
            if let CampaignEvent::Next(report) = news {
                seen.push(report.options.seed);
                stop.fetch_or(report.options.seed == stop_at, Ordering::Relaxed);
            }
        });
        seen
    }

    #[test]
    #[ignore = "runs in .ci/full"]
    fn reports_arrive_in_seed_order_with_any_number_of_threads() {
        for jobs in [1, 4] {
            assert_eq!(seeds(jobs, 99), (3..15).collect::<Vec<u64>>());
        }
    }

    #[test]
    fn stop_leaves_no_gap_in_the_seeds() {
        let seen = seeds(2, 4);
        assert_eq!(seen, (3..3 + seen.len() as u64).collect::<Vec<u64>>());
        assert!(seen.len() >= 2, "the seeds up to the stop must be reported");
    }
}
