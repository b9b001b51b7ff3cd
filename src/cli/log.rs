//! Sets up logging to stderr, for nodes and gateways.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

use starling_server::config::{LogConfig, LogFormat};
use tracing::Level;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use crate::failure::Failure;
use crate::output::{self, escape};

/// A handle for changing the log filter at runtime.
pub(crate) type FilterHandle = reload::Handle<Targets, Registry>;

/// The maximum number of queued log lines. Any more are dropped.
const LOG_LINES_MAX: usize = 16_384;

pub(crate) fn parse_log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("expected text or json".to_owned()),
    }
}

/// Parses a level, or comma-separated `target=level` directives.
pub(crate) fn log_filter(directives: &str) -> Result<Targets, String> {
    let trimmed = Vec::from_iter(directives.split(',').map(str::trim)).join(",");
    trimmed.parse().map_err(|error| {
        format!("invalid --log {directives:?}: {error}; expected a level, or target=level,...")
    })
}

/// Escapes control characters in log lines, which may quote what a peer has sent. Each write is a whole line.
struct Escaping(File);

impl Write for Escaping {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape::controls_except_styles(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Starts logging to stderr. A separate thread does the writing, so the node does not block if the process
/// that reads its log is slow, and keeps running if that process exits. Lines are dropped when the queue is
/// full. Dropping the guard flushes the queue.
pub(crate) fn start_log(config: &LogConfig) -> Result<(WorkerGuard, FilterHandle), Failure> {
    let (filter, handle) = reload::Layer::new(log_filter(&config.level).map_err(Failure::Usage)?);
    // Bypass `std::io::Stderr`. The log thread would hold its lock during a blocked write, and so block every
    // other thread that writes to stderr.
    let out = File::from(std::io::stderr().as_fd().try_clone_to_owned().map_err(Failure::failed)?);
    let out: Box<dyn Write + Send> = if out.is_terminal() { Box::new(Escaping(out)) } else { Box::new(out) };
    let (writer, guard) =
        NonBlockingBuilder::default().lossy(true).buffered_lines_limit(LOG_LINES_MAX).finish(out);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(output::shows_colours(&std::io::stderr()));
    // At trace level the storage libraries log keys and values, which are user data. lsm-tree also logs routine work as info.
    let data = filter_fn(|about| match about.target() {
        target if target.starts_with("sled") => *about.level() != Level::TRACE,
        // At every start, this module warns that its cache is too small for Bloom filters, which we do not use.
        "lsm_tree::tree" => *about.level() == Level::ERROR,
        target if target.starts_with("lsm_tree") => *about.level() <= Level::WARN,
        _ => true,
    });
    let log = Registry::default().with(filter).with(data);
    let started = match config.format {
        LogFormat::Text => log.with(lines).try_init(),
        LogFormat::Json => log.with(lines.json()).try_init(),
    };
    started.map(|()| (guard, handle)).map_err(Failure::failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_filters_are_levels_or_directives_in_any_case() {
        for (directives, debugs_server) in [
            ("info", false),
            ("DEBUG", true),
            ("info, starling_server=debug", true),
            ("warn,quinn=trace", false),
        ] {
            let filter = log_filter(directives).unwrap_or_else(|_| panic!("{directives}"));
            assert_eq!(filter.would_enable("starling_server", &Level::DEBUG), debugs_server, "{directives}");
        }
        assert!(log_filter("loud,starling=very").is_err());
    }
}
