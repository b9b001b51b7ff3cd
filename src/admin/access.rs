//! Revokes credentials, and rotates the CA.

use std::time::Duration;

use starling_core::access::{AccessList, Grant};
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_core::wire::access::AccessRequest;

use crate::error::{Result, failed};
use crate::operator::{DETECTION_MAX, Operator, POLL_EVERY};
use crate::quorums;

/// How long peers that are running may take to confirm a revocation.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(3);

/// How long a majority may take to confirm the list before a rotation.
const MAJORITY_WAIT: Duration = Duration::from_secs(10);

impl Operator {
    /// Revokes clients, tokens, and peers that are outside the ring. Returns the list once the running peers have
    /// confirmed that.
    pub async fn revoke(&mut self, grants: &[&Grant]) -> Result<AccessList> {
        let is_revoked = |list: &AccessList| {
            let valid = list.valid();
            grants.iter().all(|grant| !valid.contains_key(&grant.id))
        };
        if !grants.iter().any(|grant| grant.is_peer()) {
            self.start_revoking(grants).await?;
            return self.await_confirmations().await;
        }
        let survey = self.survey().await?;
        let mut ring = survey.ring.clone();
        if *ring.stage() != RingStage::Stable {
            return Err(failed("a peer's key cannot be revoked during a ring change: see `starling status`"));
        }
        quorums::check(&survey, &ring)?;
        let edits = self.start_revoking(grants).await?;
        self.follow(&survey, edits, &mut ring, &mut |_| {}).await?;
        self.await_shut_out(&ring, is_revoked).await
    }

    /// Revokes the clients and tokens, and returns the ring edits for the peers. One of those may have become a member
    /// on the other side of a partition, so only the ring can shut it out.
    pub(crate) async fn start_revoking(&self, grants: &[&Grant]) -> Result<Vec<RingEdit>> {
        let (peers, others): (Vec<&Grant>, Vec<&Grant>) = grants.iter().partition(|grant| grant.is_peer());
        starling_core::planted!(OutsidersRevokedAlone => let (peers, others) = (Vec::new(), grants.to_vec()));
        if !others.is_empty() {
            let ids = others.iter().map(|grant| grant.id).collect();
            self.list_after(AccessRequest::Revoke { ids, is_forced: false }).await?;
        }
        Ok(peers.iter().map(|grant| RingEdit::ShutOut(grant.id)).collect())
    }

    /// Waits until this machine's peer and a majority of the members have stored the revocations of peers.
    pub(crate) async fn await_shut_out(
        &self,
        ring: &VersionedRing,
        is_revoked: impl Fn(&AccessList) -> bool,
    ) -> Result<AccessList> {
        let is_done = |list: &AccessList| is_revoked(list) && has_majority(list, ring);
        if !is_done(&self.await_list(DETECTION_MAX, is_done).await?) {
            return Err(failed(
                "the ring has ended the access, but too few members have confirmed that to this machine's peer. They learn \
                 of it as soon as they reach each other; see `starling status`",
            ));
        }
        self.await_confirmations().await
    }

    async fn await_confirmations(&self) -> Result<AccessList> {
        self.await_list(CONFIRMATION_WAIT, |list| list.unconfirmed().is_empty()).await
    }

    /// Replaces the CA. The new key goes to every peer that this one accepts, so this one first learns of all removals from
    /// a majority of the members.
    pub async fn rotate_ca(&mut self) -> Result<AccessList> {
        starling_core::planted!(RotationsIgnoreRemovals => return self.list_after(AccessRequest::RotateCa).await);
        let (ring, began) = (self.ring().await?.ring, self.now());
        // The same peer must get the confirmations and the rotation.
        let mut list = self.list_of_own_peer(AccessRequest::Confirm).await?;
        while !has_majority(&list, &ring) {
            if self.now().since(began) > MAJORITY_WAIT {
                let missing = Vec::from_iter(list.unconfirmed()).join(", ");
                return Err(failed(format!(
                    "the CA is unchanged, because a rotation needs a majority of the members: cannot reach {missing}"
                )));
            }
            self.sleep(POLL_EVERY).await;
            list = self.list_of_own_peer(AccessRequest::Show).await?;
        }
        self.list_of_own_peer(AccessRequest::RotateCa).await
    }
}

/// Whether a majority of the members has confirmed the list, and during a ring change, also one of the next members.
fn has_majority(list: &AccessList, ring: &VersionedRing) -> bool {
    std::iter::once(ring.members()).chain(ring.next_members()).all(|members| {
        let confirmed = members.ids().filter(|node| list.keys_of(*node).any(|key| list.is_confirmed_by(key)));
        confirmed.count() > members.as_slice().len() / 2
    })
}
