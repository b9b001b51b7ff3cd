//! Soak testing: runs clients and injects faults on a cluster of real processes, and checks the result like a
//! simulator run.
//!
//! ```text
//! seed ──▶ Nemesis        kills, pauses, partitions, packet loss, ... ──▶ Lab ═══ real nodes
//!     └──▶ LiveWorkload   the simulator's clients, on real clocks and QUIC ═══════════╯
//!              │
//!              ▼   heal, wait for hints, then write and read every key
//!           History ──▶ invariants::check ──▶ SoakReport ──▶ timeline of each violation, evidence on disk
//! ```
//!
//! The clients and the checkers of their history are shared with the simulator. Unlike a simulation, a
//! soak cannot be reproduced: the seed determines the faults and requests, but the operating system
//! determines their timing. The history is therefore saved as [`evidence`], which can be checked again.

pub mod bank;
pub mod chaos;
pub mod counts;
pub mod event_recorder;
pub mod evidence;
pub mod fault;
pub mod load;
pub mod nemesis;
pub mod options;
mod redis;
pub mod report;
pub mod violation_timeline;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_check::history::History;
use starling_check::invariants::{Invariant, Violation};
use starling_client::Client;
use starling_core::rng::Rng;

use super::cluster::Lab;
use super::record::{LabError, LabRecord};
use bank::{Bank, RunningBank};
use event_recorder::EventRecorder;
use evidence::Evidence;
use fault::FaultKind;
use nemesis::Nemesis;
use options::SoakOptions;
use redis::{RedisWorkload, RunningRedisWorkload};
use report::SoakReport;

/// Replicas per key, if there are enough nodes.
const REPLICAS: u8 = 3;

/// How long the clients keep running after healing, so that new writes are tested against whatever state the
/// faults left behind.
const LOAD_AFTER_HEALING: Duration = Duration::from_secs(1);

/// A running cluster with its clients.
pub struct Soak {
    options: SoakOptions,
    lab: Lab,
    client: Client,
    redis: Option<RedisWorkload>,
    bank: Option<Bank>,
    recorder: Arc<EventRecorder>,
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
            let client = connect(&lab).map_err(LabError::Process)?;
            let redis = options.redis.then(|| RedisWorkload::open(&lab)).transpose();
            let redis =
                redis.map_err(|error| LabError::Process(format!("cannot start a gateway: {error}")))?;
            Ok((client, redis, options.bank.then(|| Bank::open(&lab, say)).transpose()?))
        });
        let (client, redis, bank) = match started {
            Ok(clients) => clients,
            Err(error) => {
                lab.shutdown();
                return Err(error);
            }
        };
        Ok(Soak { options, lab, redis, bank, recorder: EventRecorder::begin(&client), client })
    }

    /// The options of this run.
    #[must_use]
    pub fn options(&self) -> &SoakOptions {
        &self.options
    }

    /// The recorder, for showing progress during the run.
    #[must_use]
    pub fn recorder(&self) -> &Arc<EventRecorder> {
        &self.recorder
    }

    /// Injects faults under client load until the duration has elapsed or `stop` is set. Then heals the
    /// cluster, requires it to serve the clients' final operations, stops the nodes and checks the history.
    pub fn run(self, stop: &AtomicBool) -> SoakReport {
        let Soak { options, lab, client, redis, bank, recorder } = self;
        let mut rng = Rng::from_number(options.seed);
        let (nemesis_rng, load_rng) = (rng.fork(), rng.fork());
        let replicas_change = options.faults.contains(&FaultKind::Members);
        // A cluster with fewer nodes than replicas may grow.
        let replicas = if replicas_change { REPLICAS.into() } else { options.nodes.min(REPLICAS.into()) };
        let history = History { replicas: replicas.into(), replicas_change, ..History::default() };
        let load_began = recorder.now();
        let redis = redis.map(|redis| redis.start(&recorder, &mut rng));
        let bank = bank.map(|bank| bank.start(&recorder, &mut rng));
        let mut nemesis = Nemesis::new(lab, Arc::clone(&recorder), options.faults.clone(), nemesis_rng);
        let mut workload =
            load::run_during(&client, options.workload(), history, load_rng, &recorder, || {
                nemesis.run(Instant::now() + options.duration, stop);
                nemesis.heal();
                let load_end = Instant::now() + LOAD_AFTER_HEALING;
                while Instant::now() < load_end && !stop.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(20));
                }
            });
        let load = load_began..recorder.now();
        recorder.set_status("waiting for the clients to finish");
        block_on(workload.stop());
        let (registers, redis_result) = redis.map_or((Vec::new(), Ok(())), RunningRedisWorkload::finish);
        let (bank, bank_violations) = bank.map(RunningBank::finish).unzip();
        recorder.set_status("waiting for hints to be delivered");
        workload.history().hints = nemesis.await_hints();
        workload.history().set_replica_count(recorder.now(), nemesis.member_count().min(REPLICAS.into()));
        recorder.set_status("reading every key from all replicas");
        let (history, violations) = block_on(workload.finish());
        block_on(client.close());

        recorder.set_status("checking the history");
        let mut nemesis_report = nemesis.end();
        let violation =
            |error| Violation::general(Invariant::Liveness, format!("the Redis workload failed: {error}"));
        nemesis_report.violations.extend(violations.into_iter().chain(redis_result.err().map(violation)));
        nemesis_report.violations.extend(bank_violations.into_iter().flatten());
        let (events, lost_disks) = recorder.recorded();
        let (history, redis) =
            (History { lost_disks, ..history }, History { registers, ..History::default() });
        let evidence = Evidence { options: options.to_string(), history, redis, events };
        SoakReport { bank, ..SoakReport::of(evidence, nemesis_report, load) }
    }
}

fn connect(lab: &Lab) -> Result<Client, String> {
    block_on(Client::connect(lab.connect_options(lab.record().addresses())?))
        .map_err(|error| error.to_string())
}
