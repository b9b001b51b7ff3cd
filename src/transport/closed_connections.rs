//! QUIC stateless resets (RFC 9000, 10.3), with which a restarted node tells its peers that their old
//! connections are gone.
//!
//! A killed process does not close its connections, so its peers keep sending to the same address. The new
//! process does not know those connections and replies with a *stateless reset*: a datagram that ends in a
//! token known only to the two ends of the connection. The token is a keyed hash of the connection id, and
//! the key persists across restarts so that the new process can compute it. Without the reset, a peer would
//! wait for its idle timeout and lose every request that it sent in the meantime.

use std::fmt;
use std::sync::Arc;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator};

/// Length of a connection id in bytes. RFC 9000 asks for at least 8 random bytes where ids must be
/// unguessable.
const CONNECTION_ID_BYTES: usize = 8;

/// Length of a keyed hash in bytes.
const HASH_BYTES: usize = 32;

/// Key derivation context (BLAKE3): separates the reset key from every other use of the same secret.
const KEY_CONTEXT: &str = "starling 2026-11 tokens of QUIC stateless resets";

/// The secret from which an endpoint derives its reset tokens. Anyone who knows it can reset the endpoint's
/// connections, but nothing more.
#[derive(Clone, PartialEq, Eq)]
pub struct ResetSecret([u8; ResetSecret::BYTES]);

impl ResetSecret {
    /// Length of the secret in bytes.
    pub const BYTES: usize = 32;

    /// Restores a secret that was stored by an earlier process.
    #[must_use]
    pub fn new(secret: [u8; ResetSecret::BYTES]) -> ResetSecret {
        ResetSecret(secret)
    }

    /// Generates a secret for an endpoint that will not be restarted at the same address.
    pub(super) fn random() -> Result<ResetSecret, getrandom::Error> {
        let mut secret = [0; ResetSecret::BYTES];
        getrandom::fill(&mut secret)?;
        Ok(ResetSecret(secret))
    }
}

impl fmt::Debug for ResetSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResetSecret(..)")
    }
}

/// The hash key for reset tokens.
pub(super) struct ResetKey([u8; HASH_BYTES]);

impl ResetKey {
    pub(super) fn of(secret: &ResetSecret) -> Arc<ResetKey> {
        Arc::new(ResetKey(blake3::derive_key(KEY_CONTEXT, &secret.0)))
    }

    fn hash(&self, data: &[u8]) -> [u8; HASH_BYTES] {
        *blake3::keyed_hash(&self.0, data).as_bytes()
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(&self.hash(data)[..signature_out.len()]);
    }

    fn signature_len(&self) -> usize {
        HASH_BYTES
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // `blake3::Hash` compares in constant time.
        let signature: [u8; HASH_BYTES] = signature.try_into().map_err(|_| CryptoError)?;
        if blake3::Hash::from(self.hash(data)) == blake3::Hash::from(signature) {
            Ok(())
        } else {
            Err(CryptoError)
        }
    }
}

/// Generates purely random connection ids. With quinn's default generator, a process recognises only the ids
/// that it generated itself, and silently drops packets with any other id. A restarted node would then never
/// send a reset.
#[derive(Debug)]
pub(super) struct RandomConnectionIds;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; CONNECTION_ID_BYTES];
        // Errors can be ignored: quinn draws another id if this one is in use, and a system without
        // randomness would already have failed to set up TLS.
        let _ = getrandom::fill(&mut id);
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<std::time::Duration> {
        None
    }
}
