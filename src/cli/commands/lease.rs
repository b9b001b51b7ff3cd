//! `starling lease`: acquires a lease, and renews it while a [job](starling_job::lease) runs.

use std::ffi::OsString;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::{Acquired, Client, Code, Found, Lease, WriteError};
use starling_core::causality::lease_holder;
use starling_job::POLL_INTERVAL;
use starling_job::lease::{GRACE_DEFAULT, Job, JobOptions};
use starling_job::process_table::Process;
use starling_job::signals::Signals;
use starling_job::watchdog::WatchdogArgs;
use starling_text::{parse_ttl, parse_wait};

use crate::args::connection::ConnectionArgs;
use crate::executor::THREADS_VARIABLE;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::requests::session::Session;

/// The maximum delay between attempts to acquire a lease.
const RETRY_MAX: Duration = Duration::from_secs(1);

/// The minimum time between SIGTERM and SIGKILL when a running job loses its lease.
const GRACE_MIN: Duration = Duration::from_millis(500);

/// Run a command while holding a lease
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Only one job runs under a name at a time, across all machines. Others wait for it; with --wait 0s they \
exit with code 4 instead. A job is the command and all of its descendants, including daemons: the lease is \
renewed until the last one has exited, and then released. If this machine dies, the lease expires after \
--ttl.

SIGTERM, SIGINT and SIGQUIT stop the job: they are sent to all of its processes, and the lease is held \
while they shut down. SIGHUP goes to the command's process group, SIGUSR1 and SIGUSR2 to the command. If \
the lease cannot be renewed, the job gets SIGTERM shortly before the lease expires, and SIGKILL before \
anyone else can acquire it. This notice period is a sixth of --ttl, but no more than --grace (90s if unset).

STARLING_LEASE_TOKEN holds a fencing token that is higher than that of every earlier holder. A resource \
that rejects lower tokens is safe even from a holder whose whole machine was paused.

The exit code is the command's own, or 125 if the lease could not be acquired or was lost, 126 if the \
command could not be run, 127 if it was not found, and 4 if someone else still held the lease after \
--wait.

Examples:
  starling lease backups --lab ./lab -- ./backup.sh
  starling lease scheduler --grace 20s --lab ./lab -- ./scheduler
  starling lease reports --ttl 10s --wait 0s --lab ./lab -- \\
      sh -c 'echo \"token $STARLING_LEASE_TOKEN\"'")]
pub(crate) struct LeaseArgs {
    /// Name of the lease: a key that is not used for anything else
    #[arg(value_name = "NAME")]
    name: String,
    /// How long the lease lasts without a renewal, at least 3s
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_ttl)]
    ttl: Duration,
    /// How long to wait while someone else holds the lease [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// How long the job may take to shut down after a stop signal, before it is killed [default: no limit for
    /// the command, then 90s for its descendants]
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    grace: Option<Duration>,
    /// Let the command read from the terminal, as `sudo` and `ssh` do to ask for a password
    #[arg(long)]
    foreground: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Runs the hidden command that `starling lease` starts its watchdog with.
pub(crate) fn run_watchdog(args: &WatchdogArgs) -> CommandResult {
    args.watch(output::error_line)
        .map_err(|error| Failure::Failed(format!("the lease watchdog failed: {error}")))
}

impl LeaseArgs {
    pub(crate) fn run(self) -> CommandResult {
        self.hold().map_err(|failure| match failure {
            Failure::Failed(message) => {
                eprintln!("starling: {message}");
                Failure::Command(125)
            }
            other => other,
        })
    }

    fn hold(&self) -> CommandResult {
        if !Process::is_table_readable() {
            return Err(Failure::failed(
                "cannot supervise a job without /proc: mount it for this PID namespace",
            ));
        }
        let signals = Signals::catch(self.foreground).map_err(Failure::failed)?;
        let session = Session::connect(&self.connection)?;
        let mut lease = self.acquire(session.client(), &signals)?;
        let exit_code = self.start_job(&lease).and_then(|job| self.supervise(job, &mut lease, &signals));
        // Do not release a lease that is about to expire anyway: the request could block on an unreachable
        // cluster.
        if lease.remaining() > self.eviction_notice()
            && let Err(error) = block_on(lease.release())
        {
            eprintln!(
                "starling: could not release {}, which expires within {:?}: {error}",
                self.name, self.ttl
            );
        }
        match exit_code? {
            0 => Ok(()),
            code => Err(Failure::Command(code)),
        }
    }

    fn start_job(&self, lease: &Lease) -> Result<Job<'_>, Failure> {
        let mut starling = starling_lab::program::command().map_err(Failure::failed)?;
        starling.env_remove(THREADS_VARIABLE);
        let LeaseArgs { name, command, grace, foreground, .. } = self;
        let options =
            JobOptions { name, command, grace: *grace, foreground: *foreground, warn: output::error_line };
        Job::start(starling, options, lease).map_err(Failure::Failed)
    }

    /// How long before the lease's expiry the job gets SIGTERM, if the lease has not been renewed by then.
    fn eviction_notice(&self) -> Duration {
        (self.ttl / 6).min(self.grace.unwrap_or(GRACE_DEFAULT)).max(GRACE_MIN)
    }

    /// Acquires the lease, waiting while someone else holds it.
    fn acquire(&self, client: &Client, signals: &Signals) -> Result<Lease, Failure> {
        let interrupted = || Failure::failed("interrupted before the command was run");
        let host = nix::unistd::gethostname().unwrap_or_default();
        let holder = format!("{} {}", host.to_string_lossy(), std::process::id());
        let started = Instant::now();
        let mut has_reported = false;
        loop {
            let mut is_taken = false;
            let why = match block_on(client.acquire(&self.name, &holder, self.ttl)) {
                Ok(Acquired::Held(lease)) if signals.is_cancelled() => {
                    let _ = block_on(lease.release());
                    return Err(interrupted());
                }
                Ok(Acquired::Held(lease)) if lease.remaining() > self.eviction_notice() => return Ok(lease),
                Ok(Acquired::Held(lease)) => {
                    let _ = block_on(lease.release());
                    "was granted too late to use it".to_owned()
                }
                Ok(Acquired::Taken(found))
                    if found.values.iter().any(|value| lease_holder(value).is_none()) =>
                {
                    let why = format!("{} holds a value that is not a lease: choose another name", self.name);
                    return Err(Failure::Failed(why));
                }
                Ok(Acquired::Taken(found)) => {
                    is_taken = true;
                    format!("is held by {}", holder_of(&found))
                }
                Err(WriteError::NotApplied { problem })
                    if matches!(problem.code, Code::BadRequest | Code::Forbidden | Code::BadKey) =>
                {
                    return Err(Failure::Failed(problem.message));
                }
                Err(error) => format!("cannot be acquired: {error}"),
            };
            if signals.is_cancelled() {
                return Err(interrupted());
            }
            let left = self.wait.map_or(RETRY_MAX, |wait| wait.saturating_sub(started.elapsed()));
            if left.is_zero() && !is_taken {
                return Err(Failure::Failed(format!("{} {why}", self.name)));
            }
            if left.is_zero() {
                eprintln!("starling: {} {why}", self.name);
                return Err(Failure::NotDone);
            }
            if !std::mem::replace(&mut has_reported, true) {
                eprintln!("starling: {} {why}; waiting", self.name);
            }
            let until = Instant::now() + left.min(RETRY_MAX);
            while Instant::now() < until {
                if signals.is_cancelled() {
                    return Err(interrupted());
                }
                sleep(POLL_INTERVAL);
            }
        }
    }

    /// Renews the lease until the whole job has exited, and stops the job if renewal fails. Returns the
    /// command's exit code.
    fn supervise(&self, mut job: Job<'_>, lease: &mut Lease, signals: &Signals) -> Result<u8, Failure> {
        let next = |lease: &Lease| Instant::now() + lease.remaining() / 3;
        let mut renew_at = next(lease);
        let mut renewal: Option<JoinHandle<(Lease, Result<bool, WriteError>)>> = None;
        let mut last_error = None;
        while job.poll() {
            signals.pending().for_each(|received| job.forward(received));
            if let Some(finished) = renewal.take_if(|renewal| renewal.is_finished()) {
                match finished.join() {
                    Ok((renewed, Ok(is_held))) => {
                        (*lease, last_error) = (renewed, None);
                        if is_held { job.extend(lease) } else { job.evict(GRACE_MIN) }
                    }
                    Ok((_, Err(error))) => last_error = Some(error),
                    Err(_) => {}
                }
                renew_at = next(lease);
            } else if renewal.is_none() && Instant::now() >= renew_at && !lease.remaining().is_zero() {
                let mut lease = lease.clone();
                renewal = Some(spawn(move || {
                    let result = block_on(lease.renew());
                    (lease, result)
                }));
            }
            // A long grace period is safe here, because the watchdog kills the job anyway when the lease
            // expires. If a late renewal still succeeds, the job can use the extra time to shut down.
            if lease.remaining() <= self.eviction_notice() {
                job.evict(GRACE_DEFAULT.max(self.grace.unwrap_or_default()));
            }
        }
        job.finish().map_err(|why| {
            // The job has exited, so there is time to wait for the reason why the last renewal is failing.
            let pending =
                renewal.filter(|_| last_error.is_none()).and_then(|renewal| renewal.join().ok()?.1.err());
            Failure::Failed(match last_error.or(pending) {
                Some(error) => format!("{why}: {}", error.problem().message),
                None => why,
            })
        })
    }
}

fn holder_of(found: &Found) -> String {
    let holder = found.values.first().and_then(|value| lease_holder(value));
    holder.map_or("someone else".to_owned(), |holder| {
        String::from_utf8_lossy(holder).escape_debug().to_string()
    })
}
