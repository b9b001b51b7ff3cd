//! `starling import`: loads the records of a file into the cluster, many at a time.
//!
//! Every key is checked before it is written: by the nodes for a bulk insert of new keys, and otherwise by a
//! read. A record that the cluster already has is skipped, and any other value is replaced using the context
//! of the read. An import therefore creates no siblings of its own, and is idempotent: it can be repeated
//! after any failure. `--resume` only saves the time of re-reading records that were already loaded.
//!
//! The pipeline: [`source`] opens, decompresses and decodes the file, [`window`] buffers the text, [`layout`]
//! detects its format, [`records`] splits it into records, [`parse`] parses them, and [`queue`] hands them to
//! the workers. [`bulk`] inserts new keys, and [`load`] writes the rest.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_std::channel::{Receiver, Sender, unbounded};
use futures_lite::future::block_on;
use signal_hook::consts::{SIGINT, SIGTERM};
use starling_client::Client;

use crate::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::session::Session;

mod bulk;
mod layout;
mod load;
mod low_water_mark;
mod parse;
mod queue;
mod records;
mod report;
mod resume;
mod rows;
mod source;
mod table;
mod warnings;
mod window;
mod zstd_frames;

use bulk::BulkWorker;
use layout::LayoutArgs;
use load::{Event, Finished, Job, SharedOutage, StallDetector, Worker};
use low_water_mark::LowWaterMark;
use queue::{JobQueue, REFILL_WAIT_MAX};
use records::Records;
use report::Report;
use resume::{Identity, PreviousImport};
use source::Source;
use window::Window;

/// Import keys and values from a CSV, TSV or JSON file
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads tab-separated text (KEY, a tab and VALUE on each line), CSV, or JSON objects with the fields \"key\" \
and \"value\", either one per line or in an array. If a table has a header row, the columns named key and \
value are used, in any order. The file may be compressed with gzip or zstd, and encoded in UTF-8 or \
UTF-16.

Malformed lines are reported by line number and skipped, and the exit code is then 1. If a key occurs more \
than once, its last line wins. Values that are already stored are skipped, so it is safe to repeat an \
import after any failure.

A column or field named expires_at_ms sets the expiry time, in milliseconds since 1970. Expired records \
and leases are skipped. Other columns and fields are ignored with a warning. White space around keys and \
values is stored with a warning, unless you pass --trim.

Examples:
  starling import packages.jsonl --lab ./lab
  starling import words.tsv --w all --connect 10.0.0.1:7400
  starling import prices.csv.gz --columns sku,price --lab ./lab
  starling import big.jsonl --resume big.progress --lab ./lab")]
pub(crate) struct ImportArgs {
    /// Input file, or - for stdin
    file: PathBuf,
    #[command(flatten)]
    layout: LayoutArgs,
    /// Maximum number of records in flight; lower it to leave more capacity for other clients [default: 2048
    /// in bulk inserts of new keys, and 512 in single writes]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: Option<u16>,
    /// How many replicas must have each record on disk: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = starling_text::parse_level)]
    w: starling_core::wire::client::Level,
    /// How long to keep retrying when the cluster does not accept records
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_duration)]
    patience: Duration,
    /// Save progress in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Print the summary as a JSON object
    #[arg(long)]
    json: bool,
    /// Decode keys and values in CSV and TSV files as base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The defaults of `--in-flight`.
const IN_FLIGHT_IN_BULK: usize = 2_048;
const IN_FLIGHT_SINGLY: usize = 512;

/// How long a stopped import waits for the records in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// How often progress is shown and saved.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

impl ImportArgs {
    pub(crate) fn run(self) -> CommandResult {
        let interrupt = Interrupt::catch()?;
        let done = self.import(&interrupt);
        interrupt.exit_by_signal();
        done
    }

    fn import(&self, interrupt: &Interrupt) -> CommandResult {
        let mut input = Input::open(self, interrupt, true)?;
        let session = Session::connect(&self.connection)?;
        let progress = match &self.resume {
            Some(path) => Some((path.clone(), self.resume(path, &mut input, session.client(), interrupt)?)),
            None => None,
        };
        let now = Instant::now();
        let stopped = Arc::new(AtomicBool::new(false));
        let (sender, events) = unbounded();
        let queue = self.start_workers(session.client(), &stopped, &sender);
        drop(sender);
        let mut import = Import {
            events,
            mark: LowWaterMark::new(input.records.text_position()),
            report: Report::new(input.length, now),
            stall: StallDetector::new(now),
            progress,
            read: Rc::clone(&input.read),
            length: input.length,
            interrupted: Arc::clone(&interrupt.raised),
            stopped,
            stop_deadline: None,
            ticked: now,
        };
        import.read_all(&mut input.records, &queue, &self.file);
        queue.lock().unwrap_or_else(PoisonError::into_inner).close();
        while import.mark.under_way() > 0 && import.wait() {}
        import.finish(self.json)
    }

    /// Skips ahead to where an earlier import of the same file stopped. Returns the identity under which to
    /// save progress.
    fn resume(
        &self,
        path: &Path,
        input: &mut Input,
        client: &Client,
        interrupt: &Interrupt,
    ) -> Result<Identity, Failure> {
        let topology = block_on(client.topology()).map_err(Failure::failed)?;
        let cluster = topology.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        let identity = Identity { cluster, reading: input.records.reading() };
        let why_unused = match resume::load(path, &identity)? {
            PreviousImport::None => return Ok(identity),
            PreviousImport::Unusable(why) => why,
            PreviousImport::Reached(place) => {
                if input.records.skip_to(&place).map_err(|error| unreadable(&self.file, &error))? {
                    eprintln!("resuming at line {}", input.records.line());
                    return Ok(identity);
                }
                *input = Input::open(self, interrupt, false)?;
                "it belongs to a different input file, or the part already imported has changed"
            }
        };
        eprintln!("ignoring {}: {why_unused}. Importing from the beginning", path.display());
        Ok(identity)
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

fn unreadable(file: &Path, error: &std::io::Error) -> Failure {
    Failure::Failed(format!("cannot read {}: {error}", file.display()))
}

/// Catches SIGINT and SIGTERM so that the import can stop gracefully. A second signal terminates the process
/// immediately.
struct Interrupt {
    /// Whether a signal was received.
    raised: Arc<AtomicBool>,
    /// The number of the last signal.
    signal: Arc<AtomicUsize>,
}

impl Interrupt {
    fn catch() -> Result<Interrupt, Failure> {
        let interrupt = Interrupt { raised: Arc::default(), signal: Arc::default() };
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_default(signal, Arc::clone(&interrupt.raised))
                .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&interrupt.raised)))
                .and_then(|_| {
                    signal_hook::flag::register_usize(signal, Arc::clone(&interrupt.signal), signal as usize)
                })
                .map_err(Failure::failed)?;
        }
        Ok(interrupt)
    }

    /// If a signal was received, runs its default action, so that a calling shell breaks out of its loop.
    fn exit_by_signal(&self) {
        if self.raised.load(Ordering::Relaxed) {
            let signal = self.signal.load(Ordering::Relaxed) as i32;
            // If this fails, exit code 1 still shows that the import is incomplete.
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    }
}

/// The opened file.
struct Input {
    records: Records,
    /// The file size in bytes, or 0 if unknown.
    length: u64,
    /// The number of bytes read from the file so far.
    read: Rc<Cell<u64>>,
}

impl Input {
    /// Opens the file and skips its header. With `prints_assumptions`, reports what was assumed about the
    /// format.
    fn open(args: &ImportArgs, interrupt: &Interrupt, prints_assumptions: bool) -> Result<Input, Failure> {
        let path = &args.file;
        if args.resume.is_some()
            && (path == Path::new("-") || path.metadata().is_ok_and(|data| !data.is_file()))
        {
            return Err(Failure::Usage(
                "an import from standard input or a pipe cannot be resumed".to_owned(),
            ));
        }
        let source = Source::open(path, args.layout.encoding, &interrupt.raised)?;
        let mut window = Window::new(source.text);
        let mut say = |line: String| {
            if prints_assumptions {
                eprintln!("{line}");
            }
        };
        let layout = layout::detect(&mut window, &args.layout, &path.display().to_string(), &mut say)?;
        let records = Records::new(window, layout, source.encoding, args.base64, args.layout.trim);
        Ok(Input { records, length: source.length, read: source.read })
    }
}

/// A running import.
struct Import {
    events: Receiver<Event>,
    mark: LowWaterMark,
    report: Report,
    stall: StallDetector,
    /// The `--resume` file, and the identity of this import to record in it.
    progress: Option<(PathBuf, Identity)>,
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

impl Import {
    /// Reads the records and hands them to the workers, until the file ends or the import is stopped.
    fn read_all(&mut self, records: &mut Records, queue: &Mutex<JobQueue>, file: &Path) {
        while self.stop_deadline.is_none() {
            let item = match records.next() {
                Ok(Some(item)) => item,
                Ok(None) if !records.is_unparsable => return,
                Ok(None) => break,
                Err(error) => {
                    if !self.interrupted.load(Ordering::Relaxed) {
                        self.report.print(&format!("cannot read the rest of {}: {error}", file.display()));
                    }
                    break;
                }
            };
            records.warnings.pending.drain(..).for_each(|warning| self.report.print(&warning));
            let position = self.mark.begin(records.text_position());
            if item.is_unterminated {
                // If the file grows, this line may be extended into a different record.
                self.mark.hold(position);
            }
            match item.result {
                Ok(pair) => self.queue_job(queue, Job { pair, line: item.line, position, doubt: None }),
                Err(malformed) => {
                    self.mark.fail(position);
                    self.report.report_malformed(&malformed);
                }
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            self.tick();
        }
        let line = records.line();
        // If the whole file has been read, check whether any record is left. On a pipe this check could
        // block.
        let is_read = self.length > 0 && self.read.get() >= self.length;
        if self.stop_deadline.is_some()
            && is_read
            && !records.is_unparsable
            && matches!(records.next(), Ok(None))
        {
            return;
        }
        self.report.summary.stopped_at_line = Some(line);
    }

    /// Queues a record for the workers, waiting for room if necessary.
    fn queue_job(&mut self, queue: &Mutex<JobQueue>, job: Job) {
        let queue = || queue.lock().unwrap_or_else(PoisonError::into_inner);
        if queue().wake_for_refill() {
            std::thread::park_timeout(REFILL_WAIT_MAX);
        }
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
        if let Some((path, identity)) = &self.progress
            && let Err(error) = resume::save(path, self.mark.done(), identity)
        {
            self.report.print(&format!(
                "cannot save progress to {}, so this import cannot be resumed from here: {error}",
                path.display()
            ));
            self.progress = None;
        }
    }

    fn finish(mut self, json: bool) -> CommandResult {
        self.save();
        // Records that are still in flight may or may not have been written.
        self.report.count_not_loaded(self.mark.under_way());
        if self.report.finish(json, Instant::now()) { Ok(()) } else { Err(Failure::AlreadyReported) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_stopped_after_the_last_record_is_complete() {
        for (text, taken, stopped_at) in [
            ("a\t1\nb\t2\n\n", 2, None),
            ("a\t1\nb\t2\n", 1, Some(2)),
            ("[{\"key\":\"a\",\"value\":\"1\"}\n]\n", 1, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            std::fs::write(&path, text).unwrap();
            let interrupted = Arc::new(AtomicBool::new(false));
            let source = Source::open(&path, None, &interrupted).unwrap();
            let mut window = Window::new(source.text);
            let layout = layout::detect(&mut window, &LayoutArgs::default(), "file", &mut |_| {}).unwrap();
            let mut records = Records::new(window, layout, source.encoding, false, false);
            for _ in 0..taken {
                assert!(records.next().unwrap().unwrap().result.is_ok());
            }
            interrupted.store(true, Ordering::Relaxed);
            let now = Instant::now();
            let mut import = Import {
                events: unbounded().1,
                mark: LowWaterMark::new(records.text_position()),
                report: Report::new(source.length, now),
                stall: StallDetector::new(now),
                progress: None,
                read: source.read,
                length: source.length,
                interrupted,
                stopped: Arc::default(),
                stop_deadline: Some(now),
                ticked: now,
            };
            import.read_all(&mut records, &Mutex::new(JobQueue::new(1).0), &path);
            assert_eq!(import.report.summary.stopped_at_line, stopped_at, "{text:?}");
        }
    }
}
