//! Context tokens: version vectors as clients hold them, sealed so that they can be neither forged nor used for
//! another key.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::VersionVector;
use crate::protocol::codec;
#[cfg(test)]
use crate::protocol::planted::{self, Planted};
use crate::protocol::rng::Rng;

/// The key with which the nodes of a cluster seal contexts. Drawn at founding, given only to holders of a node
/// certificate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// Always 1. While one secret replaces another, a node tries both.
    pub key_id: u8,
    key: [u8; 32],
}

impl ClusterSecret {
    /// The secret with this key.
    #[must_use]
    pub fn new(key: [u8; 32]) -> ClusterSecret {
        ClusterSecret { key_id: 1, key }
    }

    /// Tells secrets apart without revealing them.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        tag(b"fingerprint", self)[..4].iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Draws a new secret.
    #[must_use]
    pub fn draw(rng: &mut Rng) -> ClusterSecret {
        let mut key = [0; 32];
        for chunk in key.chunks_exact_mut(8) {
            chunk.copy_from_slice(&rng.bits().to_le_bytes());
        }
        ClusterSecret::new(key)
    }
}

impl fmt::Debug for ClusterSecret {
    /// Never shows the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterSecret(key {})", self.key_id)
    }
}

/// The secrets that a node uses. The first one seals contexts, and all open them.
#[derive(Clone, Copy, Debug)]
pub struct Keyring<'a> {
    /// The secret of the founding.
    pub founding: &'a ClusterSecret,
    /// What the operator has set; `None` stands for the secret of the founding. If empty, that one alone is used.
    pub configured: &'a [Option<ClusterSecret>],
}

impl Keyring<'_> {
    fn secrets(&self) -> impl Iterator<Item = &ClusterSecret> {
        let configured = self.configured.iter().map(|secret| secret.as_ref().unwrap_or(self.founding));
        configured.chain(self.configured.is_empty().then_some(self.founding))
    }

    /// See [`ContextToken::seal`].
    #[must_use]
    pub fn seal(&self, context: &VersionVector, key: &[u8]) -> ContextToken {
        ContextToken::seal(context, key, self.secrets().next().unwrap_or(self.founding))
    }

    /// See [`ContextToken::open`].
    pub fn open(&self, token: &ContextToken, key: &[u8]) -> Result<VersionVector, ContextError> {
        let mut opened = self.secrets().map(|secret| token.open(key, secret));
        opened.find(|opened| *opened != Err(ContextError::Damaged)).unwrap_or(Err(ContextError::Damaged))
    }
}

/// A context as clients hold it: opaque bytes that they send back with their next write of the key.
///
/// Layout, version 1: version (1 byte), key id of the secret (1), xxh3-64 of the key (8, little-endian), the version
/// vector in the codec's form, and the first 16 bytes of a BLAKE3 keyed hash of all of that.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContextToken(Bytes);

/// Why a context was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ContextError {
    /// It was given out for another key.
    #[error("the context belongs to another key; use the context that reading this key returned")]
    AnotherKey,
    /// No node of this cluster issued it, or it was changed since.
    #[error(
        "the context is damaged, forged or from another cluster, or its secret was replaced; read the key again for a fresh one"
    )]
    Damaged,
}

const VERSION: u8 = 1;
const HEADER: usize = 10;
const TAG: usize = 16;

impl ContextToken {
    /// Seals a version vector for `key`.
    #[must_use]
    pub fn seal(context: &VersionVector, key: &[u8], secret: &ClusterSecret) -> ContextToken {
        let mut bytes = Vec::with_capacity(HEADER + 8 + 16 * context.len() + TAG);
        bytes.push(VERSION);
        bytes.push(secret.key_id);
        bytes.extend_from_slice(&xxh3_64(key).to_le_bytes());
        codec::encode_into(context, &mut bytes);
        let tag = tag(&bytes, secret);
        bytes.extend_from_slice(&tag);
        ContextToken(bytes.into())
    }

    /// Checks the seal and returns the version vector.
    pub fn open(&self, key: &[u8], secret: &ClusterSecret) -> Result<VersionVector, ContextError> {
        let bytes = &self.0;
        if bytes.len() < HEADER + TAG || bytes[0] != VERSION || bytes[1] != secret.key_id {
            return Err(ContextError::Damaged);
        }
        let (body, seal) = bytes.split_at(bytes.len() - TAG);
        // Compares in constant time, so that the duration does not reveal how much of a forged seal is right.
        let difference = tag(body, secret).iter().zip(seal).fold(0, |sum, (a, b)| sum | (a ^ b));
        #[cfg(test)]
        let difference = if planted::is(Planted::ForgedContext) { 0 } else { difference };
        if difference != 0 {
            return Err(ContextError::Damaged);
        }
        let is_of_key = body[2..HEADER] == xxh3_64(key).to_le_bytes();
        #[cfg(test)]
        let is_of_key = is_of_key || planted::is(Planted::ContextOfAnotherKey);
        if !is_of_key {
            return Err(ContextError::AnotherKey);
        }
        codec::decode(&body[HEADER..]).map_err(|_| ContextError::Damaged)
    }

    /// The version vector, without a check of the seal: for a client, which has the token from a node.
    #[must_use]
    pub(crate) fn peek(&self) -> Option<VersionVector> {
        codec::decode(self.0.get(HEADER..self.0.len().checked_sub(TAG)?)?).ok()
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
    use crate::protocol::causality::Dot;
    use crate::protocol::id::Actor;
    use crate::protocol::time::Timestamp;

    fn context() -> VersionVector {
        [Dot { actor: Actor(1), at: Timestamp(5) }, Dot { actor: Actor(2), at: Timestamp(9) }]
            .into_iter()
            .collect()
    }

    #[test]
    fn what_was_sealed_opens_for_its_key_only() {
        let secret = ClusterSecret::draw(&mut Rng::from_number(1));
        let token = ContextToken::seal(&context(), b"k1", &secret);
        assert_eq!(token.open(b"k1", &secret), Ok(context()));
        assert_eq!(token.open(b"k2", &secret), Err(ContextError::AnotherKey));
        let other = ClusterSecret::draw(&mut Rng::from_number(2));
        assert_eq!(token.open(b"k1", &other), Err(ContextError::Damaged));
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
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
