//! The encoding of membership's metadata entries.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::codec::{self, DecodeError};
use thiserror::Error;

/// The on-disk format version, stored as the first byte of each entry.
pub(super) const VERSION: u8 = 2;

/// The durable state cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecoverError {
    /// An entry has an unknown format version, presumably from a later release.
    #[error("the stored {what} has format version {found}, but this release reads version {VERSION}")]
    Version {
        /// Which part of the state.
        what: &'static str,
        found: u8,
    },
    /// An entry is corrupt.
    #[error("the stored {what} is corrupt: {error}")]
    Corrupt {
        /// Which part of the state.
        what: &'static str,
        error: DecodeError,
    },
    /// An entry is empty.
    #[error("the stored {what} is empty")]
    Empty {
        /// Which part of the state.
        what: &'static str,
    },
}

/// Encodes a value with the format version in front.
pub(super) fn write<T: Serialize>(part: &T) -> Bytes {
    let mut bytes = vec![VERSION];
    codec::encode_into(part, &mut bytes);
    bytes.into()
}

pub(super) fn read<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, RecoverError> {
    match bytes.split_first() {
        None => Err(RecoverError::Empty { what }),
        Some((&VERSION, rest)) => codec::decode(rest).map_err(|error| RecoverError::Corrupt { what, error }),
        Some((&found, _)) => Err(RecoverError::Version { what, found }),
    }
}
