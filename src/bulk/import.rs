//! Loads the records of a file into the cluster, many at a time.
//!
//! Every key is checked before it is written. In a bulk insert, the nodes check that the key is new; for any
//! other write, the import reads the key first. If the key already has the record's value, the record is
//! skipped. If it has a different value, that value is replaced using the context of the read. An import
//! therefore creates no siblings of its own, and is idempotent: it can be repeated after any failure.
//! `--resume` only saves the time of re-reading records that were already loaded.
//!
//! The pipeline: `source` decompresses and decodes the file, `window` buffers the text, `layout` chooses the
//! parser (`table` or `json`), `records` checks each record, and `queue` hands it to the workers. `bulk`
//! inserts new keys, and `load` writes the rest. `dry_run` stops after the checks.
//!
//! A record that would be stored differently from what the file means is refused, unless a flag accepts it.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_std::channel::{Receiver, Sender, unbounded};
use futures_lite::future::block_on;
use starling_client::{Client, Level};

mod bulk;
mod dry_run;
mod escapes;
mod expiry;
mod json;
mod layout;
mod load;
mod low_water_mark;
mod options;
mod other_tools;
mod queue;
mod record;
mod records;
mod repeats;
mod report;
mod resume;
mod source;
mod table;
#[cfg(test)]
mod tests;
mod window;

use bulk::BulkWorker;
use load::{Event, Finished, Job, SharedOutage, StallDetector, Worker};
use low_water_mark::LowWaterMark;
pub use options::{Columns, Compression, Encoding, Escapes, Format, Options};
use queue::JobQueue;
pub use record::KeyValue;
use records::Records;
use report::Report;
pub use report::Summary;
use source::InterruptibleFile;

use crate::{Error, Progress};

/// The defaults of `--in-flight`, for bulk inserts and for single writes.
const IN_FLIGHT_IN_BULK: usize = 2_048;
const IN_FLIGHT_SINGLY: usize = 512;

/// How long a stopped import waits for the records in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How often progress is shown and saved.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The options of an import.
pub struct Importer {
    /// The input file, or `-` for standard input.
    pub file: PathBuf,
    pub options: Options,
    /// The maximum number of records in flight, if not the default.
    pub in_flight: Option<u16>,
    pub w: Level,
    /// How long to keep retrying when the cluster does not accept records.
    pub patience: Duration,
    /// The file in which progress is saved.
    pub resume: Option<PathBuf>,
    /// Stops the import gracefully when set.
    pub interrupted: Arc<AtomicBool>,
}

impl Importer {
    /// Opens the file and skips its header. Assumptions about the format are reported through `say`.
    pub fn open(&self, say: &dyn Fn(&str)) -> Result<Input, Error> {
        let path = &self.file;
        if self.resume.is_some()
            && (path == Path::new("-") || path.metadata().is_ok_and(|data| !data.is_file()))
        {
            return Err(Error::Usage("an import from standard input or a pipe cannot be resumed".to_owned()));
        }
        let file =
            InterruptibleFile::open(path, &self.interrupted).map_err(|error| unreadable(path, &error))?;
        let (length, read) = (file.length, Rc::clone(&file.read));
        Ok(Input { records: Records::open(file, path, &self.options, say)?, length, read })
    }

    /// Loads the records of `input`, which came from [`open`](Importer::open).
    pub fn run(&self, mut input: Input, client: &Client, progress: &dyn Progress) -> Result<Summary, Error> {
        let resume = match &self.resume {
            Some(path) => Some((path.clone(), self.resume(path, &mut input, client, progress)?)),
            None => None,
        };
        let now = Instant::now();
        let stopped = Arc::new(AtomicBool::new(false));
        let (sender, events) = unbounded();
        let queue = self.start_workers(client, &stopped, &sender);
        drop(sender);
        let mut import = Import {
            events,
            mark: LowWaterMark::new(input.records.position),
            report: Report::new(progress, now),
            stall: StallDetector::new(now),
            resume,
            read: Rc::clone(&input.read),
            length: input.length,
            interrupted: Arc::clone(&self.interrupted),
            stopped,
            stop_deadline: None,
            ticked: now,
        };
        import.read_all(&mut input.records, &queue, &self.file);
        queue.lock().unwrap_or_else(PoisonError::into_inner).close();
        while import.mark.in_flight() > 0 && import.wait() {}
        Ok(import.finish())
    }

    /// Skips ahead to where an earlier import of the same file stopped. Returns the ID of the cluster.
    fn resume(
        &self,
        path: &Path,
        input: &mut Input,
        client: &Client,
        progress: &dyn Progress,
    ) -> Result<String, Error> {
        let topology = block_on(client.topology()).map_err(Error::failed)?;
        let cluster = topology.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        let why_unused = match resume::load(path)? {
            None => return Ok(cluster),
            Some(saved) if saved.cluster != cluster => "it belongs to an import into a different cluster",
            Some(saved) => {
                if input.records.skip_to(saved.loaded).map_err(|error| unreadable(&self.file, &error))? {
                    progress.note(&format!("resuming at line {}", input.records.line()));
                    return Ok(cluster);
                }
                *input = self.open(&|_| {})?;
                "it belongs to a different input file or to different format options, or the part already imported \
                 has changed"
            }
        };
        progress.note(&format!("ignoring {}: {why_unused}. Importing from the beginning", path.display()));
        Ok(cluster)
    }

    fn start_workers(
        &self,
        client: &Client,
        stopped: &Arc<AtomicBool>,
        events: &Sender<Event>,
    ) -> Arc<Mutex<JobQueue>> {
        let outage = Arc::new(SharedOutage::default());
        let [in_bulk, singly] =
            [IN_FLIGHT_IN_BULK, IN_FLIGHT_SINGLY].map(|default| self.in_flight.map_or(default, usize::from));
        let (queue, ready) = JobQueue::new(in_bulk);
        let queue = Arc::new(Mutex::new(queue));
        let (singles, left_by_bulk) = unbounded();
        let bulk = BulkWorker {
            client: client.clone(),
            queue: Arc::clone(&queue),
            w: self.w,
            stopped: Arc::clone(stopped),
            events: events.clone(),
            singles,
            backoff: Arc::default(),
        };
        bulk.start(&ready, in_bulk);
        for _ in 0..singly {
            let worker = Worker {
                queue: Arc::clone(&queue),
                client: client.clone(),
                w: self.w,
                patience: self.patience,
                outage: Arc::clone(&outage),
                stopped: Arc::clone(stopped),
            };
            async_std::task::spawn(worker.run(left_by_bulk.clone(), events.clone()));
        }
        queue
    }
}

fn name_of(file: &Path) -> String {
    if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() }
}

fn unreadable(file: &Path, error: &std::io::Error) -> Error {
    Error::Failed(format!("cannot read {}: {error}", name_of(file)))
}

/// The opened file.
pub struct Input {
    records: Records,
    /// The file size in bytes, or 0 if unknown.
    pub length: u64,
    /// The number of bytes read from the file so far.
    read: Rc<Cell<u64>>,
}

/// A running import.
struct Import<'a> {
    events: Receiver<Event>,
    mark: LowWaterMark,
    report: Report<'a>,
    stall: StallDetector,
    /// The `--resume` file, and the ID of the cluster.
    resume: Option<(PathBuf, String)>,
    /// As in [`Input`].
    read: Rc<Cell<u64>>,
    length: u64,
    /// Set by a signal.
    interrupted: Arc<AtomicBool>,
    /// Tells the workers to stop.
    stopped: Arc<AtomicBool>,
    /// When to stop waiting for the workers. `None` until the import is stopped.
    stop_deadline: Option<Instant>,
    /// When progress was last shown and saved.
    ticked: Instant,
}

impl Import<'_> {
    /// Reads the records and hands them to the workers, until the file ends or the import is stopped.
    fn read_all(&mut self, records: &mut Records, queue: &Mutex<JobQueue>, file: &Path) {
        while self.stop_deadline.is_none() {
            let item = match records.next(&|line| self.report.print(line)) {
                Ok(Some(item)) => item,
                Ok(None) if !records.has_failed => return,
                Ok(None) => break,
                Err(error) => {
                    if !self.interrupted.load(Ordering::Relaxed) {
                        self.report.print(&format!("cannot read the rest of {}: {error}", name_of(file)));
                    }
                    break;
                }
            };
            let position = self.mark.begin(records.position);
            if item.is_unterminated {
                // The last line has no line feed, so it may become a different record if the file grows. A
                // resumed import must read it again.
                self.mark.hold(position);
            }
            match item.result {
                Ok(pair) => self.queue_job(queue, Job { pair, line: item.line, position, doubt: None }),
                Err(fault) => {
                    self.mark.fail(position);
                    self.report.report_fault(item.line, item.column, &fault);
                }
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            self.tick();
        }
        let line = records.line();
        // An import that was stopped after its last record is still complete, so check whether any record is
        // left. Check only if the whole file has been read, because on a pipe the check could block.
        let is_read = self.length > 0 && self.read.get() >= self.length;
        let may_be_complete = self.stop_deadline.is_some() && is_read && !records.has_failed;
        if !(may_be_complete && matches!(records.next(&|_| {}), Ok(None))) {
            self.report.summary.stopped_at_line = Some(line);
        }
    }

    /// Queues a record for the workers, waiting for room if necessary.
    fn queue_job(&mut self, queue: &Mutex<JobQueue>, job: Job) {
        let queue = || queue.lock().unwrap_or_else(PoisonError::into_inner);
        while queue().is_full() {
            if !self.wait() {
                self.stop("the import cannot continue; run it again");
                self.mark.fail(job.position);
                return self.report.count_not_loaded(1);
            }
        }
        queue().push(job);
    }

    /// Waits up to [`TICK_INTERVAL`] for an event and handles it. Returns false if the workers have exited,
    /// or if a stopped import has timed out waiting for them.
    fn wait(&mut self) -> bool {
        let event = block_on(async_std::future::timeout(TICK_INTERVAL, self.events.recv()));
        match event {
            Ok(Ok(event)) => self.on_event(event),
            Ok(Err(_)) => return false,
            Err(_) => {}
        }
        self.tick();
        self.stop_deadline.is_none_or(|until| Instant::now() < until)
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Finished(all) => all.iter().for_each(|finished| self.on_finished(finished)),
            Event::Refused { why, since } => self.report.refused(why, since, Instant::now()),
        }
    }

    fn on_finished(&mut self, finished: &Finished) {
        match finished.result {
            Ok(_) => self.mark.finish(finished.position),
            Err(_) => self.mark.fail(finished.position),
        }
        self.report.record_result(finished);
        if let Some(stall) = self.stall.record_result(finished) {
            self.stop(&format!(
                "stopping the import: the cluster has not accepted a record for {} s. Run the import again \
                 once the cluster is available; records that are already stored will be skipped",
                stall.as_secs()
            ));
        }
    }

    /// Stops reading records, and gives those in flight [`STOP_TIMEOUT`] to finish. Only the first call has
    /// any effect.
    fn stop(&mut self, why: &str) {
        if self.stop_deadline.is_none() {
            self.report.print(why);
            self.stopped.store(true, Ordering::Relaxed);
            self.stop_deadline = Some(Instant::now() + STOP_TIMEOUT);
        }
    }

    /// Checks for signals, and shows and saves progress every [`TICK_INTERVAL`].
    fn tick(&mut self) {
        let now = Instant::now();
        if self.interrupted.load(Ordering::Relaxed) {
            self.stop("interrupted: waiting for writes in flight");
        }
        if now.duration_since(self.ticked) >= TICK_INTERVAL {
            self.ticked = now;
            self.report.tick(self.read.get(), now);
            self.save();
        }
    }

    /// Saves progress to the `--resume` file, if there is one.
    fn save(&mut self) {
        if let Some((path, cluster)) = &self.resume
            && let Err(error) = resume::save(path, cluster, self.mark.done())
        {
            self.report.print(&format!(
                "cannot save progress to {}, so this import cannot be resumed from here: {error}",
                path.display()
            ));
            self.resume = None;
        }
    }

    fn finish(mut self) -> Summary {
        self.save();
        // Records that are still in flight may or may not have been written.
        self.report.count_not_loaded(self.mark.in_flight());
        self.report.finish(Instant::now())
    }
}
