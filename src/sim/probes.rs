//! Rare branches of the protocol, like FoundationDB's code probes. Each is recognised by the message or disk reply that
//! it produces, so nodes need no instrumentation. A branch that few seeds reach is a blind spot.

use starling_core::causality::{Applied, Refusal};
use starling_core::consensus::Response;
use starling_core::wire::antientropy::AntiEntropyMessage::{PulledRecords, SlotsCompared};
use starling_core::wire::gc::{GcMessage, Obstacle};
use starling_core::wire::gossip::{self, Body};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};
use starling_core::wire::ring::{OfferAnswer, RingMessage};
use starling_protocol::input::Input;
use starling_storage::op::DiskReply;

macro_rules! probes {
    ($($name:literal: $message:pat $(if $guard:expr)?,)* ; $($disk_name:literal: $applied:pat $(if $disk_guard:expr)?,)*) => {
        /// The names of all branches.
        pub const PROBES: &[&str] = &[$($name,)* $($disk_name,)*];

        /// The branch that has led to a node's input, if it is a rare one.
        pub(crate) fn of(input: &Input) -> Option<&'static str> {
            use PeerMessage::*;
            match input {
                $(Input::Peer { message: $message, .. } $(if $guard)? => Some($name),)*
                $(Input::Disk(DiskReply::Applied { applied: $applied, .. }) $(if $disk_guard)? => Some($disk_name),)*
                _ => None,
            }
        }
    };
}

probes! {
    "record refused after GC": Refused { reason: PeerRefusal::Collected, .. },
    "corrupt record refused": Refused { reason: PeerRefusal::Lost, .. },
    "record refused without its pins": Refused { reason: PeerRefusal::Unpinned(_), .. },
    "GC compacts a record": Gc(GcMessage::Commit { compacted, .. }) if !compacted.is_empty(),
    "GC waits for hints": Gc(GcMessage::Declined { why: Obstacle::Hints(_), .. }),
    "GC finds a higher epoch": Gc(GcMessage::Declined { why: Obstacle::Raised(_), .. }),
    "GC meets a rebuild": Gc(GcMessage::Declined { why: Obstacle::Untrusted, .. }),
    "copy has several pages": AntiEntropy(PulledRecords { next: Some(_), .. }),
    "copy from a rebuilding source": AntiEntropy(SlotsCompared { voteless, .. }) if !voteless.is_empty(),
    "ring ballot rejected": Ring(RingMessage::Response { response: Response::Rejected { .. }, .. }),
    "ring proposal adopted": Ring(RingMessage::Response { response: Response::Promised { accepted: Some(_), .. }, .. }),
    "ring change blocked": Ring(RingMessage::Progress { blocked_by: Some(_), .. }),
    "handover finds a difference": Ring(RingMessage::Compared { answers, .. }) if answers.contains(&OfferAnswer::Lacking),
    "stale directory denied": Gossip(gossip::Gossip { body: Body::Known { boot_record: Some(_), .. }, .. }),
    ;
    "retry is forgotten": Applied::Refused(Refusal::Forgotten),
    "late increment": Applied::Changed { record, .. } if record.has_late_increments(),
    "transaction leaves a decision": Applied::Changed { record, .. } if record.lock().is_some() && !record.is_locked(),
}
