//! Sends a peer only those entries of the access list that it may be missing.
//!
//! ```text
//! A ──digest──▶ B      when the link opens, in both directions
//! A ───part───▶ B      if the digests differ; B merges it before it handles any other message
//! A ───part───▶ B      after each change of A's list
//! ```

use starling_core::access::{Digest, ListHash, ListPart, Snapshot};

/// One end of a link between two peers. The link must deliver its messages in order, or close.
#[derive(Debug)]
pub struct Exchange {
    /// The buckets that the other end has, or will have once it has merged what was sent.
    covered: Option<Digest>,
    /// The version of the list that the other end knows this one to have.
    told: Option<ListHash>,
    /// The version that the other end has last reported.
    theirs: Option<ListHash>,
}

impl Exchange {
    /// Starts with the digests that the two ends have sent each other; `None` for an end without a list.
    #[must_use]
    pub fn new(own: Option<&Digest>, theirs: Option<Digest>) -> Exchange {
        let hash = theirs.as_ref().map(|digest| digest.hash);
        Exchange { told: hash.filter(|_| own == theirs.as_ref()), theirs: hash, covered: theirs }
    }

    /// Whether the other end begins with a part. Ask before anything is sent.
    #[must_use]
    pub fn awaits_part(&self) -> bool {
        self.theirs.is_some() && self.told.is_none()
    }

    /// The part to send, unless the other end knows of this version. It may have the CA's key, so the caller must first
    /// check that this very version admits the other end.
    pub fn next_part(&mut self, current: &Snapshot) -> Option<ListPart> {
        (self.told.replace(current.digest.hash) != Some(current.digest.hash)).then(|| {
            let covered = self.covered.replace(current.digest.clone());
            ListPart::between(&current.list, &current.digest, covered.as_ref())
        })
    }

    /// Notes a part from the other end, so that it is not sent back.
    pub fn on_part(&mut self, part: &ListPart) {
        self.theirs = Some(part.hash);
        self.covered.iter_mut().for_each(|covered| covered.update(part));
    }

    /// Whether the other end has reported this version.
    #[must_use]
    pub fn has(&self, hash: ListHash) -> bool {
        self.theirs == Some(hash)
    }
}
