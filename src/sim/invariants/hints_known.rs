//! Invariant 21: a node knows about every hint on its disk.
//!
//! After a restart, a node must find the hints that it stored earlier. An overlooked hint is never delivered.
//! Worse, the node reports that it has no hints, so tombstones are garbage-collected, and the hint could
//! later resurrect a deleted value. At the end of a run, when everything has healed and every node has
//! scanned its disk, each node must track as a hint every record that it holds outside the slots that it
//! replicates.

use starling_check::invariants::{Invariant, Violation};

use crate::host::Host;

/// Reports a key on the host's disk that its node neither replicates nor tracks as a hint.
pub(crate) fn check(host: &mut Host) -> Option<Violation> {
    let (mut keys, node) = (host.disk.keys().into_iter(), host.node()?);
    let view = node.ring_view()?;
    let (_, key) =
        keys.find(|(slot, key)| !view.is_holder(node.id(), *slot) && !node.hints().keeps(*slot, key))?;
    let evidence = format!("{} has an untracked hint on its disk: {key:?}", host.config.name);
    Some(Violation::general(Invariant::HintsKnown, evidence))
}
