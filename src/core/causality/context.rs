//! Context tokens: version vectors in the form that clients see.
//!
//! A forged context, or one from another key, could cover dots that have not been issued yet, and replicas
//! would then drop those writes. Each token is therefore bound to its key and signed ("sealed") with a MAC.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::VersionVector;
use crate::codec;
use crate::rng::Rng;

/// The MAC key that a cluster's nodes use to sign contexts. It is generated at bootstrap and shared only with
/// holders of a node certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// 1 in a new secret, but 2 in some stored ones. Every token repeats the id, so changing it would invalidate
    /// them.
    pub key_id: u8,
    key: [u8; 32],
}

impl ClusterSecret {
    /// Creates a secret from raw key bytes.
    #[must_use]
    pub fn new(key: [u8; 32]) -> ClusterSecret {
        ClusterSecret { key_id: 1, key }
    }

    /// Generates a random secret.
    #[must_use]
    pub fn draw(rng: &mut Rng) -> ClusterSecret {
        let mut key = [0; 32];
        key.as_chunks_mut().0.fill_with(|| rng.bits().to_le_bytes());
        ClusterSecret::new(key)
    }

    /// See [`ContextToken::seal`].
    #[must_use]
    pub fn sign(&self, context: &VersionVector, key: &[u8]) -> ContextToken {
        ContextToken::seal(context, key, self)
    }

    /// Like [`sign`](ClusterSecret::sign), for a context with which nodes refuse to write.
    #[must_use]
    pub fn sign_read_only(&self, context: &VersionVector, key: &[u8]) -> ContextToken {
        ContextToken::seal_as(READ_ONLY, context, key, self)
    }
}

impl fmt::Debug for ClusterSecret {
    /// Never shows the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterSecret(key {})", self.key_id)
    }
}

/// A causal context: opaque bytes that a client receives from a read and sends back with its next write to
/// the same key.
///
/// Layout: whether it is writable or read-only (1 byte), the secret's key id (1 byte), the xxh3-64 hash of the key (8
/// bytes, little-endian), the encoded version vector, and the first 16 bytes of a keyed BLAKE3 hash of
/// everything before.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContextToken(Bytes);

/// Why a context was rejected. The write was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ContextError {
    /// The context was issued for a different key.
    #[error("the context belongs to another key; use the context that reading this key returned")]
    AnotherKey,
    /// The context was not issued by this cluster, or has been modified.
    #[error(
        "the context is corrupt, forged or from another cluster; read the key again to get a new context"
    )]
    #[serde(rename = "Damaged")]
    Corrupt,
}

const WRITABLE: u8 = 1;
const READ_ONLY: u8 = 2;
const HEADER: usize = 10;
const TAG: usize = 16;

impl ContextToken {
    /// Signs a version vector for `key`.
    #[must_use]
    pub fn seal(context: &VersionVector, key: &[u8], secret: &ClusterSecret) -> ContextToken {
        ContextToken::seal_as(WRITABLE, context, key, secret)
    }

    fn seal_as(kind: u8, context: &VersionVector, key: &[u8], secret: &ClusterSecret) -> ContextToken {
        let mut bytes = Vec::with_capacity(HEADER + 8 + 16 * context.len() + TAG);
        bytes.push(kind);
        bytes.push(secret.key_id);
        bytes.extend_from_slice(&xxh3_64(key).to_le_bytes());
        codec::encode_into(context, &mut bytes);
        let tag = tag(&bytes, secret);
        bytes.extend_from_slice(&tag);
        ContextToken(bytes.into())
    }

    /// Verifies the token for `key` and returns its version vector.
    pub fn open(&self, key: &[u8], secret: &ClusterSecret) -> Result<VersionVector, ContextError> {
        let bytes = &self.0;
        if bytes.len() < HEADER + TAG
            || ![WRITABLE, READ_ONLY].contains(&bytes[0])
            || bytes[1] != secret.key_id
        {
            return Err(ContextError::Corrupt);
        }
        let (body, seal) = bytes.split_at(bytes.len() - TAG);
        // Compare in constant time, so that timing does not reveal how much of a forged MAC is correct.
        let difference = tag(body, secret).iter().zip(seal).fold(0, |sum, (a, b)| sum | (a ^ b));
        planted!(ForgedContext => let difference = 0);
        if difference != 0 {
            return Err(ContextError::Corrupt);
        }
        let is_of_key = body[2..HEADER] == xxh3_64(key).to_le_bytes();
        planted!(ContextOfAnotherKey => let is_of_key = true);
        if !is_of_key {
            return Err(ContextError::AnotherKey);
        }
        self.peek().ok_or(ContextError::Corrupt)
    }

    /// Decodes the version vector without verifying the MAC. For use by clients, which got the token from a
    /// node.
    #[must_use]
    pub fn peek(&self) -> Option<VersionVector> {
        codec::decode(self.0.get(HEADER..self.0.len().checked_sub(TAG)?)?).ok()
    }

    /// Whether this is the context of a counter. It covers whole partial sums, so a write with it would also discard the
    /// increments that were added to them after the read. Does not verify the MAC.
    #[doc(hidden)]
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.0.first() == Some(&READ_ONLY)
    }

    /// The opaque bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl From<Bytes> for ContextToken {
    fn from(bytes: Bytes) -> ContextToken {
        ContextToken(bytes)
    }
}

impl fmt::Debug for ContextToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContextToken({} bytes)", self.0.len())
    }
}

fn tag(body: &[u8], secret: &ClusterSecret) -> [u8; TAG] {
    let mut tag = [0; TAG];
    tag.copy_from_slice(&blake3::keyed_hash(&secret.key, body).as_bytes()[..TAG]);
    tag
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
    use crate::id::Actor;
    use crate::time::Timestamp;

    fn context() -> VersionVector {
        [Dot { actor: Actor(1), at: Timestamp(5) }, Dot { actor: Actor(2), at: Timestamp(9) }]
            .into_iter()
            .collect()
    }

    #[test]
    fn signed_context_is_valid_only_for_its_key() {
        let secret = ClusterSecret::draw(&mut Rng::from_number(1));
        let token = ContextToken::seal(&context(), b"k1", &secret);
        assert_eq!(token.open(b"k1", &secret), Ok(context()));
        assert_eq!(token.open(b"k2", &secret), Err(ContextError::AnotherKey));
        let other = ClusterSecret::draw(&mut Rng::from_number(2));
        assert_eq!(token.open(b"k1", &other), Err(ContextError::Corrupt));
    }

    #[test]
    fn read_only_context_cannot_be_made_writable() {
        let secret = ClusterSecret::draw(&mut Rng::from_number(1));
        let token = secret.sign_read_only(&context(), b"k");
        assert!(token.is_read_only() && !secret.sign(&context(), b"k").is_read_only());
        assert_eq!((token.open(b"k", &secret), token.peek()), (Ok(context()), Some(context())));
        let forged = ContextToken([&[WRITABLE], &token.0[1..]].concat().into());
        assert_eq!(forged.open(b"k", &secret), Err(ContextError::Corrupt));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let secret = ClusterSecret::draw(&mut Rng::from_number(1));
        let token = ContextToken::seal(&context(), b"k1", &secret);
        for at in 0..token.0.len() {
            for bit in 0..8 {
                let mut bytes = token.0.to_vec();
                bytes[at] ^= 1 << bit;
                assert!(ContextToken(bytes.into()).open(b"k1", &secret).is_err());
            }
            assert!(ContextToken(token.0.slice(..at)).open(b"k1", &secret).is_err());
        }
    }
}
