//! The causal context of a key: which writes a client has seen.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::causality::ContextToken;
use starling_core::codec;
use thiserror::Error;

/// The causal context of one key: the set of writes that a client has seen, as a version vector. A write that
/// carries a context replaces exactly those writes.
///
/// A context includes its key, and the functions that accept a context take the key from it, so you cannot
/// apply it to another key by mistake. A key that has never been written has an empty context.
///
/// Writing with a context says "I have seen these values, and this one replaces them". If you pass a context
/// on to other code, always pass the values that were read along with it.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Context {
    key: Bytes,
    token: Option<ContextToken>,
}

/// The bytes were not produced by [`Context::to_bytes`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid context (expected the output of `Context::to_bytes`): {0}")]
pub struct BadContext(codec::DecodeError);

impl Context {
    /// Builds a context from a key and the token that a node returned for it. A `token` of `None` gives an
    /// empty context, which covers no writes.
    ///
    /// This is for programs that store keys and tokens separately, as the command line does. If the token
    /// belongs to a different key, the node rejects the write with `context_of_another_key` and changes
    /// nothing.
    #[must_use]
    pub fn from_token(key: impl AsRef<[u8]>, token: Option<ContextToken>) -> Context {
        Context { key: Bytes::copy_from_slice(key.as_ref()), token }
    }

    pub(crate) fn new(key: Bytes, token: Option<ContextToken>) -> Context {
        Context { key, token }
    }

    /// Returns the key that this context belongs to.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the opaque token issued by the cluster, or `None` if the context is empty.
    #[must_use]
    pub fn token(&self) -> Option<&ContextToken> {
        self.token.as_ref()
    }

    /// Returns whether the context is empty, meaning that the read found neither a value nor a tombstone.
    #[must_use]
    pub fn has_seen_nothing(&self) -> bool {
        self.token.is_none()
    }

    /// Serialises the context, including its key, for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Parses the output of [`to_bytes`](Context::to_bytes).
    ///
    /// Corruption inside the token is not detected here. The node that receives a write with such a token
    /// rejects it and changes nothing.
    pub fn from_bytes(bytes: &[u8]) -> Result<Context, BadContext> {
        codec::decode(bytes).map_err(BadContext)
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Context of {:?}: ", self.key)?;
        match &self.token {
            Some(token) => token.fmt(f),
            None => f.write_str("nothing seen"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_context_contains_its_key() {
        let token = ContextToken::from(Bytes::from_static(b"opaque"));
        for context in [Context::from_token("k", Some(token)), Context::from_token(b"", None)] {
            assert_eq!(Context::from_bytes(&context.to_bytes()), Ok(context));
        }
    }

    #[test]
    fn invalid_context_bytes_are_refused() {
        let bytes =
            Context::from_token("k", Some(ContextToken::from(Bytes::from_static(b"opaque")))).to_bytes();
        for end in 0..bytes.len() {
            assert!(Context::from_bytes(&bytes[..end]).is_err(), "{end}");
        }
        assert!(Context::from_bytes(&[bytes.as_slice(), b"x"].concat()).is_err());
    }
}
