//! The error of a node that does not start, or has stopped by itself.

use std::fmt;

/// Why a node did not start, does not serve, or has stopped by itself. The message says what to do.
#[derive(Clone, Debug)]
pub struct Error {
    pub(crate) message: String,
    pub(crate) is_superseded: bool,
}

impl Error {
    pub(crate) fn new(message: impl fmt::Display) -> Error {
        Error { message: message.to_string(), is_superseded: false }
    }

    /// Whether the node must not be restarted from its directory, because it has left the cluster or the directory
    /// is an outdated copy. `starling node` exits with code 3 in that case.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.is_superseded
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
