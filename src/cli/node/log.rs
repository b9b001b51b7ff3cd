//! The log of a node, on standard error.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

use tracing::Level;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::Registry;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;

use crate::cli::failure::Failure;
use crate::cli::{escape, output};
use crate::server::config::{LogConfig, LogFormat};

/// Changes what is logged.
pub(super) type FilterHandle = reload::Handle<Targets, Registry>;

/// The most log lines that wait to be written. Further ones are dropped.
const LOG_LINES_MAX: usize = 16_384;

/// Parses a level, or directives `target=level` with commas between them. Directives that also name spans
/// (`target[span]=level`) were accepted by version 0.1.0, where they matched nothing of Starling's: they are left out.
pub(super) fn log_filter(directives: &str) -> Result<Targets, String> {
    let plain: Vec<&str> = directives.split(',').map(str::trim).filter(|part| !part.contains('[')).collect();
    plain
        .join(",")
        .parse()
        .map_err(|error| format!("--log {directives:?}: {error}; write a level, or target=level,.."))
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

/// Starts the log on standard error. A separate thread writes it, so the node neither waits for the reader of its log
/// nor ends when the reader does. Lines are dropped when the queue is full. Dropping the guard writes what is queued.
pub(super) fn start_log(config: &LogConfig) -> Result<(WorkerGuard, FilterHandle), Failure> {
    let (filter, handle) = reload::Layer::new(log_filter(&config.level).map_err(Failure::Usage)?);
    // Not `std::io::Stderr`: the thread would hold its lock while it waits.
    let out = File::from(std::io::stderr().as_fd().try_clone_to_owned().map_err(Failure::failed)?);
    let out: Box<dyn Write + Send> = if out.is_terminal() { Box::new(Escaping(out)) } else { Box::new(out) };
    let (writer, guard) =
        NonBlockingBuilder::default().lossy(true).buffered_lines_limit(LOG_LINES_MAX).finish(out);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(output::shows_colours(&std::io::stderr()));
    // At the trace level sled logs keys and values, which are users' data.
    let data = filter_fn(|about| *about.level() != Level::TRACE || !about.target().starts_with("sled"));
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
            ("info, starling::server=debug", true),
            ("warn,quinn[drive]=trace", false),
        ] {
            let filter = log_filter(directives).unwrap_or_else(|_| panic!("{directives}"));
            assert_eq!(filter.would_enable("starling::server", &Level::DEBUG), debugs_server, "{directives}");
        }
        assert!(log_filter("loud,starling=very").is_err());
    }
}
