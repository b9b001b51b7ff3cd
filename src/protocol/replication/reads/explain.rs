//! The `explain` operation, which shows each replica's record for a key.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{NodeId, RequestId};
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Answer, Code, Explanation, GcStatus, Problem, ReplicaView};
use starling_core::wire::frame::RESPONSE_BYTES_MAX;
use starling_core::wire::gc::{GcMessage, GcWait};
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};

/// Replicas that have not replied within this time are reported as timed out.
const REPLIES_WITHIN: Duration = Duration::from_millis(1_500);

/// The maximum total size of the records in one response, leaving room for the other fields.
pub(crate) const RECORDS_BYTES_MAX: u64 = RESPONSE_BYTES_MAX as u64 - (64 << 10);

/// Reads the record from every replica without repairing anything. If any replica has a tombstone, also asks
/// the slot's GC driver (the slot's first replica, which runs its tombstone GC) why the tombstone has not
/// been removed yet.
#[derive(Debug)]
pub(crate) struct Explain {
    request: RequestId,
    origin: Origin,
    key: Bytes,
    replicas: Vec<NodeId>,
    replies: Vec<(NodeId, Result<Option<Record>, Problem>)>,
    /// The GC driver, once it has been asked.
    gc_driver: Option<NodeId>,
    gc_wait: Option<Result<GcWait, Problem>>,
    deadline: Moment,
}

impl Explain {
    /// Sends the read to all replicas.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        key: Bytes,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<Explain> {
        let slot = env.node.slots.of_key(&key);
        let (digest, replicas) = (slot.digest, slot.read_set().to_vec());
        let mut replies = Vec::new();
        for replica in &replicas {
            if *replica != env.node.id {
                env.node.send(
                    *replica,
                    PeerMessage::Fetch {
                        request,
                        digest,
                        key: key.clone(),
                        known: None,
                        attempt: None,
                        wants_time: false,
                    },
                );
            } else if env.node.slots.is_readable(&key) {
                env.node.read_for_operation(request, &key);
            } else {
                replies.push((*replica, Err(rebuilding())));
            }
        }
        // Finish slightly before the client's deadline, so that the response arrives in time.
        let now = env.node.now.monotonic;
        let deadline = now + (deadline.since(now) * 7 / 8).min(REPLIES_WITHIN);
        Some(Explain { request, origin, key, replicas, replies, gc_driver: None, gc_wait: None, deadline })
    }

    fn on_reply(
        &mut self,
        from: NodeId,
        reply: Result<Option<Record>, Problem>,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        if self.replicas.contains(&from) && !self.replies.iter().any(|(known, _)| *known == from) {
            self.replies.push((from, reply));
        }
        // Do not wait for the other replies: an unreachable replica may be the very reason that the tombstone
        // is still there.
        if self.gc_driver.is_none() && self.has_tombstone(env.node.node_time()) {
            self.ask_gc_driver(env);
        }
        self.answer_if_complete(env)
    }

    /// Whether any replica's record contains only deletions and expired values.
    fn has_tombstone(&self, now: WallTime) -> bool {
        let is_gone = |record: &Record| record.gone_from().is_some_and(|from| from <= now);
        self.replies.iter().any(|(_, reply)| matches!(reply, Ok(Some(record)) if is_gone(record)))
    }

    fn ask_gc_driver(&mut self, env: &mut ReplicationEnv<'_>) {
        let Some(&driver) = self.replicas.first() else { return };
        let slot = env.node.slots.of_key(&self.key).slot;
        self.gc_driver = Some(driver);
        if driver == env.node.id {
            self.gc_wait = Some(Ok(env.gc_rounds.wait(slot, env.node.now.monotonic)));
        } else {
            env.node.send(driver, PeerMessage::Gc(GcMessage::Ask { request: self.request, slot }));
        }
    }

    fn answer_if_complete(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_complete =
            self.replies.len() == self.replicas.len() && (self.gc_driver.is_none() || self.gc_wait.is_some());
        if is_complete { self.answer(env) } else { Progress::Pending }
    }

    fn answer(&mut self, env: &mut ReplicationEnv<'_>) -> Progress {
        let timeout = |message: String| Problem::new(Code::Timeout, message);
        let name = |node: NodeId| env.node.peers.name(node);
        let gc_status = self.gc_driver.map(|driver| {
            let silent = || {
                Err(timeout(format!(
                    "{}, which runs tombstone GC for this slot, did not reply",
                    name(driver)
                )))
            };
            GcStatus { driver, wait: self.gc_wait.take().unwrap_or_else(silent) }
        });
        let view = |replica: &NodeId| {
            let shown = |record: &Record| record.explained_at(env.node.node_time());
            let reply = self.replies.iter().find(|(known, _)| known == replica);
            let reply = reply.map(|(_, reply)| reply.clone().map(|record| record.as_ref().map(shown)));
            let silent = || Err(timeout(format!("{} did not reply", name(*replica))));
            ReplicaView {
                node: *replica,
                reachable: env.node.can_reach(*replica),
                record: reply.unwrap_or_else(silent),
            }
        };
        let mut replicas: Vec<ReplicaView> = self.replicas.iter().map(view).collect();
        limit_record_bytes(&mut replicas);
        let slot = env.node.slots.of_key(&self.key).slot.get();
        env.answer(self.origin, Answer::Explained(Explanation { slot, replicas, reaping: gc_status }));
        Progress::Done
    }
}

impl Operation for Explain {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        match event {
            Event::Fetched { from, reply } => self.on_reply(from, Ok(reply.record), env),
            Event::Refused { from, reason } => {
                let problem = match reason {
                    PeerRefusal::OtherRing(_) => {
                        Problem::new(Code::RingChanged, "it has a different view of the ring")
                    }
                    PeerRefusal::NotReady => Problem::new(Code::NotReady, "it is not serving"),
                    PeerRefusal::Overloaded => Problem::new(Code::Overloaded, "it is overloaded"),
                    PeerRefusal::DiskFull => Problem::new(Code::DiskFull, "its disk is nearly full"),
                    PeerRefusal::Rebuilding => rebuilding(),
                    PeerRefusal::Lost
                    | PeerRefusal::Collected
                    | PeerRefusal::Unpinned(_)
                    | PeerRefusal::TooManyPins
                    | PeerRefusal::OtherKind
                    | PeerRefusal::OtherState => Problem::new(Code::RecordLost, "its record is corrupt"),
                };
                self.on_reply(from, Err(problem), env)
            }
            Event::GcWaitReceived { from, wait } if self.gc_driver == Some(from) => {
                self.gc_wait = Some(Ok(wait));
                self.answer_if_complete(env)
            }
            Event::RingChanged { .. } => self.answer(env),
            Event::Deadline if env.node.now.monotonic >= self.deadline => self.answer(env),
            _ => Progress::Pending,
        }
    }

    fn due(&self) -> Moment {
        self.deadline
    }
}

/// Replaces any record that does not fit into the response with an error. Equal records are sent only once,
/// and count once.
fn limit_record_bytes(replicas: &mut [ReplicaView]) {
    let (mut included, mut bytes): (Vec<Record>, u64) = (Vec::new(), 0);
    for replica in replicas {
        let Ok(Some(record)) = &replica.record else { continue };
        if included.contains(record) {
            continue;
        }
        let size = record.encoded_len();
        if bytes + size > RECORDS_BYTES_MAX {
            let message =
                format!("its record differs, and at {size} bytes is too large to include in this response");
            replica.record = Err(Problem::new(Code::RecordTooLarge, message));
            continue;
        }
        bytes += size;
        included.push(record.clone());
    }
}

fn rebuilding() -> Problem {
    Problem::new(
        Code::RecordLost,
        "it has lost data in this slot and is rebuilding it from the other replicas",
    )
}
