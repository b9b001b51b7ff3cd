//! Soak testing: runs clients and injects faults on a cluster of real processes, and checks the result like a
//! simulator run.
//!
//! ```text
//! seed ──▶ Nemesis    kills, pauses, partitions, packet loss, ... ──▶ Lab ═══ real nodes
//!     └──▶ Workload   reads, writes, deletes through the client library ═══════╯
//!                         │
//!   HistoryRecorder ◀─────┴─ client operations and cluster events, on one monotonic clock
//!              │
//!              ▼   heal, then read every key from all replicas
//!           History ──▶ invariants::check ──▶ SoakReport ──▶ timeline of each violation, evidence on disk
//! ```
//!
//! The checkers need only the client history, so they are shared with the simulator. Unlike a simulation, a
//! soak cannot be reproduced: the seed determines the faults and requests, but the operating system
//! determines their timing. The history is therefore saved as [`evidence`], which can be checked again.

pub mod chaos;
pub mod evidence;
pub mod fault;
pub mod final_reads;
pub mod history_recorder;
pub mod nemesis;
pub mod options;
mod redis;
pub mod report;
pub mod violation_timeline;
pub mod workload;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_check::invariants::{Invariant, Violation};
use starling_client::Client;
use starling_core::ring::entry::Name;
use starling_core::rng::Rng;

use super::cluster::Lab;
use super::record::{LabError, LabRecord};
use evidence::Evidence;
use fault::FaultKind;
use history_recorder::HistoryRecorder;
use nemesis::Nemesis;
use options::SoakOptions;
use redis::{RedisWorkload, RunningRedisWorkload};
use report::SoakReport;
use workload::{Connections, RunningWorkload};

/// Replicas per key, if there are enough nodes.
const REPLICAS: u8 = 3;

/// How long the clients keep running after healing, so that new writes are tested against whatever state the
/// faults left behind.
const LOAD_AFTER_HEALING: Duration = Duration::from_secs(1);

/// A running cluster with its clients.
pub struct Soak {
    options: SoakOptions,
    lab: Lab,
    connections: Connections,
    redis: Option<RedisWorkload>,
    recorder: Arc<HistoryRecorder>,
}

impl Soak {
    /// Starts the nodes in `dir`, which must not already contain a lab, and connects the clients. `say`
    /// receives progress messages.
    pub fn start(options: SoakOptions, dir: &Path, say: &mut dyn FnMut(&str)) -> Result<Soak, LabError> {
        if LabRecord::exists(dir) {
            // An existing lab's keys would hold values that no client in this run wrote.
            let text = format!("{} already contains a lab; choose a new directory", dir.display());
            return Err(LabError::Mismatch(text));
        }
        // This flag is never set. Setting it would abort the lab's long-running operations, but an
        // interrupted soak must still heal the cluster and check the history.
        let interrupted = Arc::new(AtomicBool::new(false));
        let mut lab = Lab::open(dir, Some(options.nodes), Some(REPLICAS), None, interrupted)?;
        let started = lab.start(say).and_then(|()| {
            let connections = Connections::open(&lab, options.clients).map_err(LabError::Process)?;
            let redis = options.redis.then(|| RedisWorkload::open(&lab)).transpose();
            Ok((
                connections,
                redis.map_err(|error| LabError::Process(format!("cannot start a gateway: {error}")))?,
            ))
        });
        let (connections, redis) = match started {
            Ok(clients) => clients,
            Err(error) => {
                lab.shutdown();
                return Err(error);
            }
        };
        let replicas = usize::from(options.nodes).min(usize::from(REPLICAS));
        Ok(Soak { options, lab, connections, redis, recorder: HistoryRecorder::begin(replicas) })
    }

    /// The options of this run.
    #[must_use]
    pub fn options(&self) -> &SoakOptions {
        &self.options
    }

    /// The recorder, for showing progress during the run.
    #[must_use]
    pub fn recorder(&self) -> &Arc<HistoryRecorder> {
        &self.recorder
    }

    /// Injects faults under client load until the duration has elapsed or `stop` is set. Then heals the
    /// cluster, reads every key from all of its replicas, stops the nodes and checks the history.
    pub fn run(self, stop: &AtomicBool) -> SoakReport {
        let Soak { options, lab, connections, redis, recorder } = self;
        let mut rng = Rng::from_number(options.seed);
        let (nemesis_rng, load_rng) = (rng.fork(), rng.fork());
        let load = RunningWorkload::start(&connections, &recorder, options.workload(), load_rng);
        let redis = redis.map(|redis| redis.start(&recorder, &mut rng));
        let begun = Instant::now();
        let mut nemesis = Nemesis::new(lab, Arc::clone(&recorder), options.faults.clone(), nemesis_rng);
        nemesis.run(begun + options.duration, stop);
        nemesis.heal();
        let load_end = Instant::now() + LOAD_AFTER_HEALING;
        while Instant::now() < load_end && !stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        recorder.set_status("waiting for the clients to finish");
        load.stop();
        recorder.set_status("reading every key from all replicas");
        let load_ended = recorder.now();
        let redis = redis.map(RunningRedisWorkload::finish);
        block_on(final_reads::read_all(
            &recorder,
            &connections.unpinned[0],
            final_reads::FINAL_READ_DEADLINE,
        ));
        recorder.set_status("checking the history");
        let (mut history, events) = recorder.close();
        history.replicas_change = options.faults.contains(&FaultKind::Members);
        let mut nemesis_report = nemesis.end();
        if let Some((registers, result)) = redis {
            history.registers = registers;
            let violation = |error| {
                Violation::general(Invariant::Liveness, format!("the Redis workload failed: {error}"))
            };
            nemesis_report.violations.extend(result.err().map(violation));
        }
        block_on(connections.close());
        SoakReport::of(Evidence { options: options.to_string(), history, events }, nemesis_report, load_ended)
    }
}

/// Connects a client to the lab. With `via`, it sends every request through that node.
fn connect(lab: &Lab, via: Option<&str>) -> Result<Client, String> {
    let mut options = lab.connect_options(lab.record().addresses())?;
    options.via = via.map(Name::new).transpose()?;
    block_on(Client::connect(options)).map_err(|error| error.to_string())
}
