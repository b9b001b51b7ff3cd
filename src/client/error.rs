//! Client errors, one type per kind of operation. Every variant says whether the store may have changed.

use std::fmt;
use std::net::SocketAddr;

use starling_core::causality::Dot;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{Code, Problem, Reason};
use thiserror::Error;

use super::results::receipt::Receipt;

/// The client could not connect. Nothing was changed.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// [`ConnectOptions::seeds`](super::ConnectOptions::seeds) is empty.
    #[error("no node address was given: specify at least one (--connect ADDR)")]
    NoSeeds,
    /// The client's UDP socket could not be opened.
    #[error("cannot open the client's socket: {0}")]
    #[cfg(feature = "system")]
    Socket(#[from] starling_transport::BindError),
    /// The operating system could not supply the random numbers that make operation ids unique.
    #[error("cannot get random bytes from the operating system: {0}")]
    Randomness(String),
    /// None of the seeds could be used. Holds the error for each.
    #[error("no node could be reached\n{}", SeedErrorList(.0))]
    NoNode(Vec<SeedError>),
    /// The cluster has no node with the name given in [`ConnectOptions::via`](super::ConnectOptions::via).
    #[error("there is no node {wanted} in the cluster; its nodes are {}", NameList(.known))]
    NoSuchNode {
        /// The name in `via`.
        wanted: Name,
        /// The names of all members.
        known: Vec<Name>,
    },
}

/// Why one seed could not be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address}: {said}")]
pub struct SeedError {
    /// The seed's address.
    pub address: SocketAddr,
    /// The cause: the seed's rejection message, a connection error or a timeout.
    pub said: String,
    is_revoked: bool,
}

impl SeedError {
    pub(crate) fn new(address: SocketAddr, problem: Problem) -> SeedError {
        SeedError { address, is_revoked: problem.is(&Reason::KeyRevoked), said: problem.message }
    }
}

impl ConnectError {
    /// Whether a peer has refused this client's key as revoked. Retrying with that key cannot help.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        matches!(self, ConnectError::NoNode(seeds) if seeds.iter().any(|seed| seed.is_revoked))
    }
}

/// A failed read. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// Too few of the key's replicas responded before the deadline. A later retry may succeed.
    #[error("the key cannot be read now: {0}")]
    Unavailable(Problem),
    /// The request is invalid or not permitted. Retrying will not help.
    #[error("the read was refused: {0}")]
    Refused(Problem),
}

/// A write for which the client received no confirmation that it was committed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    /// The write had no effect and never will: every attempt was either rejected before any node logged it,
    /// or never sent.
    #[error("nothing was written: {problem}")]
    NotApplied {
        /// Why the write was not applied.
        problem: Problem,
    },
    /// The outcome is unknown. Some replica may have stored the write, so the write may become visible now,
    /// later or never.
    ///
    /// To check, read the key and look for the write's value or dot. To be sure that the value is stored,
    /// write it again with the context of a fresh read. Repeating a blind put may store the value twice.
    #[error("{0}")]
    Unknown(Box<UnknownOutcome>),
}

/// Details of a write whose outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownOutcome {
    /// The error from the last attempt. Earlier attempts may have got further.
    pub problem: Problem,
    /// The write's dot (its unique id), if a node reported one.
    pub dot: Option<Dot>,
    /// The replicas that a coordinator reported as having the write on disk. No coordinator confirmed that
    /// the requested quorum was reached.
    pub acks: Vec<NodeId>,
    /// The number of attempts made.
    pub attempts: u32,
}

/// An error from an update: the read or the write failed, or concurrent values remain after the write.
///
/// **Not all of these errors mean that the change failed.** Check [`committed`](UpdateError::committed)
/// before retrying an update, or handle that case in a `match`:
///
/// ```no_run
/// use starling::client::{Bytes, Client, CommittedWithConflict, UpdateError};
///
/// async fn log(client: &Client, line: &str) -> Result<(), UpdateError> {
///     let append = |log: Option<Bytes>| [log.as_deref().unwrap_or_default(), line.as_bytes()].concat();
///     match client.update_merging("log", |logs| logs.concat(), append).await {
///         Ok(_) => Ok(()),
///         // The line was written. Retrying the update would append it twice.
///         Err(CommittedWithConflict(_)) => Ok(()),
///         Err(error) => Err(error),
///     }
/// }
/// ```
#[derive(Clone, PartialEq, Eq, Error)]
pub enum UpdateError {
    /// The key could not be read. Nothing was changed.
    #[error(transparent)]
    Read(ReadError),
    /// The first write failed. The [`WriteError`] says whether it may still have taken effect.
    #[error(transparent)]
    Write(WriteError),
    /// The change **is committed**, so do not retry the update. Values from concurrent writes remain as
    /// siblings, and the next update of the key merges them.
    ///
    /// [`CommittedWithConflict`](super::CommittedWithConflict) is a more explicit name for this variant.
    #[error("the change is committed (do not retry it), but concurrent values remain: {}", .0.reason)]
    Unmerged(Box<Unmerged>),
}

/// Details of an update that was committed but left concurrent values unmerged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmerged {
    /// The receipt for the update's last committed write.
    pub receipt: Receipt,
    /// Why the other values were not merged.
    pub reason: UnmergedReason,
}

/// Why an update could not merge concurrent values. In every case the change itself stays committed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UnmergedReason {
    /// Concurrent writes arrived faster than this update could merge them. The field is the number of rounds.
    #[error("other clients kept writing during {0} merge rounds")]
    Contention(u32),
    /// Reading the concurrent values failed.
    #[error("they could not be read ({})", .0.problem())]
    Read(ReadError),
    /// Writing the merged value failed, or its outcome is unknown.
    #[error("{} ({})", merged_value_state(.0), .0.problem())]
    Write(WriteError),
}

/// A failed query about the cluster. Queries change nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AskError {
    /// No node responded.
    #[error("no response: {0}")]
    Unavailable(Problem),
    /// The node rejected the query.
    #[error("the request was refused: {0}")]
    Refused(Problem),
    /// The cluster has no node with this name.
    #[error("there is no node {0} in the cluster")]
    NoSuchNode(Name),
}

/// An administrative request for which the client received no confirmation that it was executed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AdminError {
    /// The request was not executed. Nothing was changed.
    #[error("nothing was changed: {0}")]
    NotDone(Problem),
    /// The node may or may not have executed the request.
    #[error("the request may or may not have taken effect: {0}")]
    Unknown(Problem),
    /// The cluster has no node with this name. Nothing was changed.
    #[error("there is no node {0} in the cluster")]
    NoSuchNode(Name),
}

impl ReadError {
    /// Returns the underlying error code and message.
    #[must_use]
    pub fn problem(&self) -> &Problem {
        let (ReadError::Unavailable(problem) | ReadError::Refused(problem)) = self;
        problem
    }

    pub(super) fn of(problem: Problem) -> ReadError {
        if crate::retry::is_retryable(problem.code) {
            ReadError::Unavailable(problem)
        } else {
            ReadError::Refused(problem)
        }
    }
}

impl WriteError {
    /// An unknown outcome, of which no node has reported any details.
    pub(crate) fn unknown(problem: Problem) -> WriteError {
        WriteError::Unknown(Box::new(UnknownOutcome { problem, dot: None, acks: Vec::new(), attempts: 1 }))
    }

    /// The refusal of an atomic update that would drop concurrent values.
    #[doc(hidden)]
    #[must_use]
    pub fn concurrent_values() -> WriteError {
        let message = "the key has concurrent values, and this update would drop all but the newest; overwrite the key \
                       with a plain SET, or delete it with DEL (`set` and `delete` outside Redis)";
        WriteError::NotApplied { problem: Problem::new(Code::BadRequest, message) }
    }

    /// Returns the underlying error code and message.
    #[must_use]
    pub fn problem(&self) -> &Problem {
        match self {
            WriteError::NotApplied { problem } => problem,
            WriteError::Unknown(unknown) => &unknown.problem,
        }
    }
}

impl fmt::Display for UnknownOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.acks.len() {
            0 => f.write_str("it is not known whether the write took effect: ")?,
            1 => f.write_str("the write is on disk on 1 replica, but is not known to be committed: ")?,
            n => write!(f, "the write is on disk on {n} replicas, but is not known to be committed: ")?,
        }
        if self.attempts > 1 {
            write!(f, "the last of {} attempts failed: ", self.attempts)?;
        }
        self.problem.fmt(f)
    }
}

impl UpdateError {
    /// Returns the receipt if the change **is committed** despite the error. In that case, do not retry the
    /// update.
    #[must_use]
    pub fn committed(&self) -> Option<&Receipt> {
        match self {
            UpdateError::Unmerged(unmerged) => Some(&unmerged.receipt),
            UpdateError::Read(_) | UpdateError::Write(_) => None,
        }
    }
}

impl fmt::Debug for UpdateError {
    /// `main` and `unwrap` print errors with `Debug`, so a committed change must not look like a failure here
    /// either.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UpdateError::Read(error) => f.debug_tuple("Read").field(error).finish(),
            UpdateError::Write(error) => f.debug_tuple("Write").field(error).finish(),
            UpdateError::Unmerged(unmerged) => {
                f.debug_tuple("CommittedWithConflict").field(unmerged).finish()
            }
        }
    }
}

/// Says whether the merged value may have been written.
fn merged_value_state(error: &WriteError) -> &'static str {
    match error {
        WriteError::NotApplied { .. } => "the merged value was not written",
        WriteError::Unknown(_) => "the write of the merged value may or may not take effect",
    }
}

/// Prints one line per seed.
struct SeedErrorList<'a>(&'a [SeedError]);

impl fmt::Display for SeedErrorList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.0.iter().enumerate() {
            let end = if index == 0 { "" } else { "\n" };
            write!(f, "{end}  {error}")?;
        }
        Ok(())
    }
}

/// Prints names separated by commas.
struct NameList<'a>(&'a [Name]);

impl fmt::Display for NameList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(Name::as_str).collect();
        f.write_str(&names.join(", "))
    }
}
