//! The response to `explain`: each replica's record of a key, and why its tombstone has not been collected.

use serde::{Deserialize, Serialize};

use super::client::Problem;
use super::gc::GcWait;
use crate::causality::Record;
use crate::id::NodeId;

/// One replica's state of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaView {
    /// The replica's node id.
    pub node: NodeId,
    /// Whether the coordinator considers the replica reachable.
    pub reachable: bool,
    /// The replica's record (`None` if it has none), or the error that prevented reading it.
    pub record: Result<Option<Record>, Problem>,
}

/// The state of a key on each of its replicas, as shown by `starling explain`.
///
/// Identical records are sent only once. Replicas usually agree, and several copies of a large record would
/// not fit in a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Packed", try_from = "Packed")]
pub struct Explanation {
    /// The key's slot.
    pub slot: u16,
    /// Every replica, in ring order.
    pub replicas: Vec<ReplicaView>,
    /// If a replica holds a tombstone, why it has not been garbage-collected yet.
    pub reaping: Option<GcStatus>,
}

impl Explanation {
    /// A lock names other keys, which the client may have no right to see.
    #[doc(hidden)]
    pub fn hide_keys_unless(&mut self, may_see: impl Fn(&[u8]) -> bool) {
        let records = self.replicas.iter_mut().filter_map(|replica| replica.record.as_mut().ok()?.as_mut());
        records.for_each(|record| record.hide_keys_unless(&may_see));
    }
}

/// The wire form of an [`Explanation`].
#[derive(Clone, Serialize, Deserialize)]
struct Packed {
    slot: u16,
    records: Vec<Record>,
    /// Each replica's record as a 1-based index into `records`, or 0 if it has none.
    replicas: Vec<(NodeId, bool, Result<u8, Problem>)>,
    reaping: Option<GcStatus>,
}

impl From<Explanation> for Packed {
    fn from(explanation: Explanation) -> Packed {
        let mut records: Vec<Record> = Vec::new();
        let mut number_of = |record: Record| {
            let known = records.iter().position(|known| *known == record);
            let at = known.unwrap_or_else(|| {
                records.push(record);
                records.len() - 1
            });
            // There is at most one distinct record per replica.
            u8::try_from(at + 1).unwrap_or(u8::MAX)
        };
        let pack = |ReplicaView { node, reachable, record }| {
            (node, reachable, record.map(|held| held.map_or(0, &mut number_of)))
        };
        let replicas = explanation.replicas.into_iter().map(pack).collect();
        Packed { slot: explanation.slot, records, replicas, reaping: explanation.reaping }
    }
}

impl TryFrom<Packed> for Explanation {
    type Error = &'static str;

    fn try_from(packed: Packed) -> Result<Explanation, &'static str> {
        let held = |number: u8| match usize::from(number).checked_sub(1) {
            None => Ok(None),
            Some(at) => packed
                .records
                .get(at)
                .cloned()
                .map(Some)
                .ok_or("a replica refers to a record that is missing from the message"),
        };
        let unpack = |(node, reachable, record): &(NodeId, bool, Result<u8, Problem>)| {
            let record = match record {
                Ok(number) => Ok(held(*number)?),
                Err(problem) => Err(problem.clone()),
            };
            Ok(ReplicaView { node: *node, reachable: *reachable, record })
        };
        let replicas = packed.replicas.iter().map(unpack).collect::<Result<_, &'static str>>()?;
        Ok(Explanation { slot: packed.slot, replicas, reaping: packed.reaping })
    }
}

/// Why a tombstone has not been garbage-collected yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcStatus {
    /// The node that drives tombstone GC for the slot: its first replica.
    pub driver: NodeId,
    /// The reason why the driver is waiting, or the error that prevented asking it.
    pub wait: Result<GcWait, Problem>,
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::causality::{Applied, Change, Dot, OperationId, Put, PutKind};
    use crate::codec;
    use crate::id::Actor;
    use crate::time::{Timestamp, WallTime};
    use crate::wire::client::Code;

    fn record(actor: u64, bytes: usize) -> Record {
        let put = Put::new(
            PutKind::plain(Some(Bytes::from(vec![0; bytes]))),
            Dot { actor: Actor(actor), at: Timestamp(1) },
            OperationId { started: WallTime(0), nonce: actor },
        );
        match Record::apply(&Change::Put(put), None) {
            Applied::Changed { record, .. } => record,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn equal_records_are_encoded_once() {
        let held = [
            Ok(Some(record(1, 1_000))),
            Ok(Some(record(2, 10))),
            Ok(Some(record(1, 1_000))),
            Ok(None),
            Err(Problem::new(Code::Timeout, "")),
        ];
        let view = |(number, record)| ReplicaView { node: NodeId(number), reachable: number != 3, record };
        let replicas = (0..).zip(held).map(view).collect();
        let explanation = Explanation { slot: 7, replicas, reaping: None };
        let bytes = codec::encode(&explanation);
        assert!((1_000..1_500).contains(&bytes.len()), "{}", bytes.len());
        assert_eq!(codec::decode(&bytes), Ok(explanation));
    }

    #[test]
    fn a_reference_to_a_missing_record_does_not_decode() {
        let packed =
            Packed { slot: 7, records: Vec::new(), replicas: vec![(NodeId(1), true, Ok(1))], reaping: None };
        assert!(codec::decode::<Explanation>(&codec::encode(&packed)).is_err());
    }
}
