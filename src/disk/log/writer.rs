//! The log writer: the thread that writes and syncs the log.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use starling_core::id::Lsn;
use starling_storage::log::Group;

use super::SegmentedLog;
use super::sync_timer::SyncTimer;
use crate::worker::{Reporter, Worker};

/// A log that has been idle for this long deletes its surplus spare files.
const LOG_IDLE_AFTER: Duration = Duration::from_secs(30);

/// An idle log is synced this often, which shows whether the disk has hung or recovered.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) enum WriterJob {
    /// Write and sync a group.
    Write(Group),
    /// Write and sync an end marker, and delete the surplus spare files.
    WriteEndMarker(Group),
    /// Free the segments whose entries are durable in the store; see [`SegmentedLog::free`].
    Free { low_water: Lsn, history_floor: Lsn },
}

/// A job that the log writer has finished.
pub(crate) enum WriterReport {
    /// The log is synced up to this LSN.
    Synced(Lsn),
    EndMarkerSynced,
}

pub(crate) fn start(
    mut log: SegmentedLog,
    timer: SyncTimer,
    report: Reporter<WriterReport>,
) -> io::Result<Worker<WriterJob>> {
    Worker::spawn("starling-log", report, move |jobs, report| {
        let mut idle_since = Instant::now();
        loop {
            let job = match jobs.try_recv() {
                Ok(job) => job,
                Err(TryRecvError::Disconnected) => return Ok(()),
                Err(TryRecvError::Empty) => {
                    if timer.watch(|| log.fill_ahead()).map_err(log_failed)? {
                        continue;
                    }
                    match jobs.recv_timeout(PROBE_INTERVAL) {
                        Ok(job) => job,
                        Err(RecvTimeoutError::Timeout) => {
                            timer.time(|| log.probe()).map_err(log_failed)?;
                            if idle_since.elapsed() >= LOG_IDLE_AFTER {
                                log.release_spares().map_err(log_failed)?;
                            }
                            continue;
                        }
                        Err(RecvTimeoutError::Disconnected) => return Ok(()),
                    }
                }
            };
            idle_since = Instant::now();
            match job {
                WriterJob::Write(group) => {
                    let through = group.through();
                    timer.time(|| log.append(group)).map_err(log_failed)?;
                    report(Ok(WriterReport::Synced(through)));
                }
                WriterJob::WriteEndMarker(group) => {
                    log.append(group).map_err(log_failed)?;
                    log.release_spares().map_err(log_failed)?;
                    report(Ok(WriterReport::EndMarkerSynced));
                }
                WriterJob::Free { low_water, history_floor } => {
                    timer.watch(|| log.free(low_water, history_floor)).map_err(log_failed)?
                }
            }
        }
    })
}

fn log_failed(error: io::Error) -> String {
    format!("cannot write to the log: {error}")
}
