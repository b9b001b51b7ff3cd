//! The error of a node that does not start, or has stopped by itself.

use std::fmt;

use starling_disk::OpenError;
use starling_server::RunError;
use starling_transport::invitation::JoinError;

/// Why a node did not start, does not serve, or has stopped by itself. The message says what to do.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`], which tells a program how to react.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The options or credentials are invalid, or do not fit the directory.
    Options,
    /// Another node has the directory.
    DirectoryInUse,
    /// The node cannot listen at its address.
    Listen,
    /// The invitation is malformed, or the inviter was not reached or refused it.
    Invitation,
    /// The data is missing or cannot be trusted. The option `recover` rebuilds it from the other replicas.
    DataLost,
    /// The node is running, but does not serve yet.
    NotReady,
    /// The node has left the cluster, or its directory is an outdated copy. It must not be restarted from it.
    Superseded,
    /// An administrator has stopped the node.
    Stopped,
    /// The disk, the socket or the node's code has failed.
    Failed,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Error {
        Error { kind, message: message.to_string() }
    }

    /// An error from before the node runs.
    pub(crate) fn of_startup(error: Box<dyn std::error::Error>) -> Error {
        let kind = match error.downcast_ref() {
            Some(OpenError::InUse(_)) => ErrorKind::DirectoryInUse,
            _ if error.is::<JoinError>() => ErrorKind::Invitation,
            _ => error.downcast_ref().map_or(ErrorKind::Options, Error::kind),
        };
        Error::new(kind, error)
    }

    pub(crate) fn of_run(error: RunError) -> Error {
        let kind = match &error {
            error if error.is_superseded() => ErrorKind::Superseded,
            error if error.is_data_loss() => ErrorKind::DataLost,
            RunError::Disk(OpenError::InUse(_)) => ErrorKind::DirectoryInUse,
            RunError::Bind(_) => ErrorKind::Listen,
            RunError::ClusterName(_) | RunError::Start(_) => ErrorKind::Options,
            _ => ErrorKind::Failed,
        };
        Error::new(kind, error)
    }

    /// The kind of error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the kind is [`ErrorKind::Superseded`]. `starling node` exits with code 3 in that case.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.kind == ErrorKind::Superseded
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
