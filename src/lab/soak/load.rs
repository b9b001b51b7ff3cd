//! Keeps the simulator's clients running while another thread injects faults.

use std::time::{Duration, SystemTime};

use futures_lite::future::block_on;
use starling_check::history::{Ending, History};
use starling_client::Client;
use starling_core::rng::Rng;
use starling_core::time::WallTime;
use starling_sim::live::{LiveOptions, LiveWorkload};

use super::counts::Counts;
use super::event_recorder::EventRecorder;

/// How often the recorder gets new counts.
const TICK: Duration = Duration::from_millis(20);

/// Runs clients on the cluster of `client` for as long as `work` runs on another thread. `history` describes the
/// cluster's replicas. Returns the clients, which still have operations in flight.
pub fn run_during(
    client: &Client,
    options: LiveOptions,
    history: History,
    rng: Rng,
    recorder: &EventRecorder,
    work: impl FnOnce() + Send,
) -> LiveWorkload {
    let wall = WallTime::default().plus(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let mut workload = LiveWorkload::new(client, options, history, wall, rng);
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        // The number of operations before the oldest one in flight, and their counts.
        let (mut ended, mut counts) = (0, Counts::default());
        while !work.is_finished() {
            block_on(workload.run_for(TICK));
            let recent = &workload.history().operations[ended..];
            recorder.set_counts(counts.plus(recent));
            let more = recent.iter().take_while(|operation| operation.ending != Ending::Open).count();
            (ended, counts) = (ended + more, counts.plus(&recent[..more]));
        }
    });
    workload
}
