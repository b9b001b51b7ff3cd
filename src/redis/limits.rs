//! Bounds on what clients can make the gateway store or compute. `docs/applications/redis-reference.md` lists them for users.

use std::time::Duration;

pub(crate) const CONNECTIONS_DEFAULT: usize = 10_000;

/// The overhead added to the size of each argument or reply element, so that empty ones are not free.
pub(crate) const ELEMENT_BYTES: usize = 32;

/// One command, or all commands queued by `MULTI`.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;
pub(crate) const UNAUTHENTICATED_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The current requests, queued commands and client names of all connections. Requests that were read ahead have
/// a separate total with the same limit.
pub(crate) const TOTAL_INPUT_BYTES_MAX: usize = 256 << 20;
/// The part of the total for reading ahead that is kept from connections with more than [`PIPELINE_BYTES_MAX`], so
/// that one very long pipeline does not make the short ones fail.
pub(crate) const SHORT_PIPELINES_RESERVE_BYTES: usize = 32 << 20;
/// A connection may hold this much input even while the total is over its limit.
pub(crate) const SMALL_INPUT_BYTES_MAX: usize = 64 << 10;
/// An inline command, or a length header.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
pub(crate) const QUEUED_COMMANDS_MAX: usize = 10_000;
/// The watched keys of one connection, and their size. They must fit in a transaction.
pub(crate) const WATCHED_MAX: (usize, usize) = (10_000, 1 << 20);
/// A connection starts no further requests while this many are unanswered, or its unfinished ones have this size.
pub(crate) const PIPELINE_COMMANDS_MAX: usize = 1_024;
pub(crate) const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// Pipelined commands share a request until they reach one of these limits.
pub(crate) const BATCH_COMMANDS_MAX: usize = 128;
pub(crate) const BATCH_REPLY_BYTES_MAX: usize = 2 << 20;
pub(crate) const BATCH_TIME_MAX: Duration = Duration::from_millis(100);
/// How long a transaction's commands may compute. Checked between commands.
pub(crate) const UPDATE_TIME_MAX: Duration = Duration::from_secs(2);

/// The highest value limit that a cluster can have.
pub(crate) const VALUE_BYTES_MAX: usize = 1_792 << 10;

pub(crate) const REPLY_BYTES_MAX: usize = 64 << 20;
/// A connection runs no further commands while it has this much unsent output.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// While all connections together have this much unsent output, those that have any run no further commands.
pub(crate) const TOTAL_OUTPUT_BYTES_MAX: usize = 256 << 20;
/// A connection is closed if it has unsent output and makes no progress for this long.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A flush keeps a longer list of keys in a temporary file.
pub(crate) const FLUSH_MEMORY_BYTES_MAX: usize = 16 << 20;
pub(crate) const CURSORS_MAX: usize = 10_000;
pub(crate) const GLOB_BYTES_MAX: usize = 1 << 10;

pub(crate) const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// Per application.
pub(crate) const CACHED_SCRIPTS_MAX: usize = 500;
pub(crate) const SCRIPT_STEPS_MAX: usize = 5_000_000;
pub(crate) const SCRIPT_TIME_MAX: Duration = Duration::from_secs(1);
pub(crate) const SCRIPT_MEMORY_BYTES_MAX: usize = 32 << 20;
/// Tables in a script's result or in JSON, and backtracking points in a Lua pattern.
pub(crate) const NESTING_MAX: usize = 100;
