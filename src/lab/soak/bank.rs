//! The bank workload. Transactions move money between accounts, so every consistent read and every backup must have the
//! same total.
//!
//! ```text
//! tellers, which are killed ──transfers──▶ lab ──backup──▶ files ──restore──▶ a second lab, of one node
//!                                           └──consistent reads──▶ total ◀───────┘
//! ```

mod accounts;
pub mod teller;

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_bulk::backup::{BackupOptions, RestoreOptions};
use starling_bulk::{Error, Progress};
use starling_check::invariants::{Invariant, Violation};
use starling_client::{Client, Reading, WriteError};
use starling_core::rng::Rng;
use starling_sim::live::REQUIRED_WITHIN;

use self::accounts::{BALANCE, PREFIX};
use super::event_recorder::EventRecorder;
use crate::cluster::Lab;
use crate::program;
use crate::record::LabError;

const TELLERS: usize = 3;

/// The limit for a read or a backup under faults, which may fail.
const PATIENCE: Duration = Duration::from_secs(5);

/// Reads and backups delay transfers. So after each, the bank pauses for this long, plus twice the time that it took.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

const TICK: Duration = Duration::from_millis(20);

/// Once the total is wrong, it usually stays wrong.
const VIOLATIONS_MAX: usize = 5;

/// The counts of the bank's operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct BankCounts {
    /// Transfers whose clients learned that they had committed.
    pub transfers: u64,
    pub killed_clients: u64,
    /// Consistent reads whose totals were checked.
    pub reads: u64,
    /// Backups that were restored, and whose totals were checked.
    pub backups: u64,
}

/// Accounts with their opening balances, and a cluster to restore backups into.
pub(super) struct Bank {
    lab_dir: PathBuf,
    client: Client,
    restored: Lab,
    restored_client: Client,
}

pub(super) struct RunningBank {
    shared: Arc<Shared>,
    restored: Lab,
    threads: [JoinHandle<()>; 3],
}

struct Shared {
    lab_dir: PathBuf,
    client: Client,
    restored_client: Client,
    recorder: Arc<EventRecorder>,
    findings: Mutex<(BankCounts, Vec<Violation>)>,
    is_over: AtomicBool,
}

impl Bank {
    pub(super) fn open(lab: &Lab, say: &mut dyn FnMut(&str)) -> Result<Bank, LabError> {
        let client = super::connect(lab).map_err(LabError::Process)?;
        let opening = client.transaction(accounts::names()).deadline(REQUIRED_WITHIN).run(|entries| {
            accounts::names().iter().for_each(|name| entries[name.as_str()].set(BALANCE.to_string()));
            Ok::<_, WriteError>(())
        });
        block_on(opening)
            .map_err(|error| LabError::Process(format!("cannot open the bank's accounts: {error}")))?;
        let mut restored =
            Lab::open(&lab.dir().join("bank/restored"), Some(1), Some(1), None, Arc::default())?;
        match restored.start(say).and_then(|()| super::connect(&restored).map_err(LabError::Process)) {
            Ok(restored_client) => {
                Ok(Bank { lab_dir: lab.dir().to_owned(), client, restored, restored_client })
            }
            Err(error) => {
                restored.shutdown();
                Err(error)
            }
        }
    }

    pub(super) fn start(self, recorder: &Arc<EventRecorder>, rng: &mut Rng) -> RunningBank {
        let Bank { lab_dir, client, restored, restored_client } = self;
        let (recorder, findings, is_over) = (Arc::clone(recorder), Mutex::default(), AtomicBool::new(false));
        let shared = Arc::new(Shared { lab_dir, client, restored_client, recorder, findings, is_over });
        let jobs: [fn(&Shared, Rng); 3] = [
            |shared, rng| {
                if let Err(error) = shared.run_tellers(rng) {
                    shared.violated(Invariant::Liveness, format!("the bank's clients failed: {error}"));
                }
            },
            |shared, mut rng| shared.repeat(|| shared.check_read(rng.chance(500), PATIENCE)),
            |shared, _| shared.repeat(|| shared.check_backup(PATIENCE)),
        ];
        let threads = jobs.map(|job| {
            let (shared, rng) = (Arc::clone(&shared), rng.fork());
            std::thread::spawn(move || job(&shared, rng))
        });
        RunningBank { shared, restored, threads }
    }
}

impl RunningBank {
    /// Kills the clients. The healed cluster must then serve both kinds of read, and a backup.
    pub(super) fn finish(self) -> (BankCounts, Vec<Violation>) {
        let RunningBank { shared, restored, threads } = self;
        shared.is_over.store(true, Ordering::Relaxed);
        threads.into_iter().for_each(|thread| thread.join().expect("the bank's threads do not panic"));
        let reads = [false, true].into_iter().try_for_each(|lists| shared.check_read(lists, REQUIRED_WITHIN));
        if let Err(why) = reads.and_then(|()| shared.check_backup(REQUIRED_WITHIN)) {
            shared.violated(Invariant::Liveness, format!("the bank is unreadable after healing: {why}"));
        }
        restored.shutdown();
        std::mem::take(&mut shared.findings())
    }
}

impl Shared {
    /// Keeps replacing a random teller with a new one.
    fn run_tellers(&self, mut rng: Rng) -> io::Result<()> {
        let transfers =
            File::options().create(true).append(true).open(self.lab_dir.join("bank/transfers"))?;
        let spawn = |rng: &mut Rng| {
            let mut command = program::command()?;
            command.args(["soak", "--seed", &rng.bits().to_string(), "--teller"]).arg(&self.lab_dir);
            command.stdin(Stdio::piped()).stdout(transfers.try_clone()?).spawn()
        };
        let mut tellers = (0..TELLERS).map(|_| spawn(&mut rng)).collect::<io::Result<Vec<_>>>()?;
        while !self.is_over.load(Ordering::Relaxed) {
            // On a slow machine, a fixed interval would kill every teller while it connects.
            let wanted = transfers.metadata()?.len() + rng.between(10, 50);
            self.wait_until(|| transfers.metadata().is_ok_and(|about| about.len() >= wanted));
            std::thread::sleep(Duration::from_millis(rng.between(100, 1_000)));
            self.kill(tellers.swap_remove(rng.index(TELLERS)))?;
            tellers.push(spawn(&mut rng)?);
        }
        tellers.into_iter().try_for_each(|teller| self.kill(teller))?;
        self.findings().0.transfers = transfers.metadata()?.len();
        Ok(())
    }

    fn kill(&self, mut teller: Child) -> io::Result<()> {
        teller.kill()?;
        self.findings().0.killed_clients += 1;
        teller
            .wait()?
            .code()
            .map_or(Ok(()), |code| Err(io::Error::other(format!("one exited with code {code}"))))
    }

    /// Repeats a check during the faults, which excuse its failure to get a result.
    fn repeat(&self, mut check: impl FnMut() -> Result<(), String>) {
        while !self.is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            let _ = check();
            let next = Instant::now() + CHECK_INTERVAL + 2 * began.elapsed();
            self.wait_until(|| Instant::now() >= next);
        }
    }

    fn wait_until(&self, holds: impl Fn() -> bool) {
        while !self.is_over.load(Ordering::Relaxed) && !holds() {
            std::thread::sleep(TICK);
        }
    }

    fn check_read(&self, lists: bool, patience: Duration) -> Result<(), String> {
        let readings = match lists {
            true => block_on(self.client.list(PREFIX).deadline(patience).consistent()),
            false => block_on(self.client.get_many(accounts::names()).deadline(patience).consistent()),
        };
        let what = if lists { "a consistent listing" } else { "a consistent read" };
        self.check_total(what, &readings.map_err(|error| error.to_string())?);
        self.findings().0.reads += 1;
        Ok(())
    }

    fn check_backup(&self, patience: Duration) -> Result<(), String> {
        let (dir, prefix) = (self.lab_dir.join("bank/backups"), PREFIX.to_owned());
        let options = BackupOptions {
            dir: dir.clone(),
            prefix: prefix.clone(),
            full: false,
            is_r_one: false,
            keep: None,
            patience,
        };
        let number = options.run(&self.client, self).map_err(|error| error.to_string())?.number;
        let restore = RestoreOptions {
            dir,
            number: Some(number),
            prefix,
            overwrite: true,
            prune: true,
            other_cluster: true,
            dry_run: false,
            patience: REQUIRED_WITHIN,
        };
        let readings = restore.run(|| Ok::<_, Error>(self.restored_client.clone()), self).and_then(|_| {
            let listing = self.restored_client.list(PREFIX).deadline(REQUIRED_WITHIN).consistent();
            block_on(listing).map_err(|error| Error::Failed(error.to_string()))
        });
        match readings {
            Ok(readings) => self.check_total(&format!("backup {number}"), &readings),
            Err(error) => {
                self.violated(Invariant::Liveness, format!("cannot restore backup {number}: {error}"))
            }
        }
        self.findings().0.backups += 1;
        Ok(())
    }

    fn check_total(&self, what: &str, readings: &[Reading]) {
        if let Err(wrong) = accounts::check_total(readings) {
            self.violated(Invariant::Transactions, format!("{what} of the bank has {wrong}"));
        }
    }

    fn violated(&self, invariant: Invariant, evidence: String) {
        let (_, violations) = &mut *self.findings();
        if violations.len() < VIOLATIONS_MAX {
            self.recorder.event(evidence.clone());
            violations.push(Violation::general(invariant, evidence));
        }
    }

    fn findings(&self) -> MutexGuard<'_, (BankCounts, Vec<Violation>)> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress for Shared {
    fn note(&self, line: &str) {
        self.recorder.event(format!("bank backup: {line}"));
    }

    fn status(&self, _text: String) {}
}
