//! Names messages in textbook terms. The wire has fewer kinds of message than the protocol has phases: a
//! `Replicate` can be a write, a read repair, the delivery of a hint, or either phase of Paxos.

use bytes::Bytes;
use starling_core::causality::{Record, Sibling};
use starling_core::consensus::Ballot;
use starling_core::time::WallTime;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::client::{
    Answer, KeyRequest, Mutation, NodeRequest, Outcome, RangeRequest, Request,
};
use starling_core::wire::gc::GcMessage;
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::tap::{Purpose, RangeHash};

/// A description has at most this many values, and this many bytes of each.
const VALUES_MAX: usize = 8;
const VALUE_BYTES_MAX: usize = 128;

#[derive(Clone, Debug)]
pub(super) struct Description {
    pub(super) purpose: Purpose,
    pub(super) label: String,
    pub(super) values: Vec<Option<Vec<u8>>>,
    pub(super) ballot: Option<Ballot>,
    pub(super) hashes: Vec<RangeHash>,
}

impl Description {
    pub(super) fn new(purpose: Purpose, label: impl Into<String>) -> Description {
        Description { purpose, label: label.into(), values: Vec::new(), ballot: None, hashes: Vec::new() }
    }

    fn with_values<'a>(self, values: impl IntoIterator<Item = Option<&'a Bytes>>) -> Description {
        let start = |value: &Bytes| value[..value.len().min(VALUE_BYTES_MAX)].to_vec();
        let values = values.into_iter().take(VALUES_MAX).map(|value| value.map(start)).collect();
        Description { values, ..self }
    }

    fn with_siblings(self, siblings: &[Sibling]) -> Description {
        let mut siblings = Vec::from_iter(siblings);
        siblings.sort_by_key(|sibling| sibling.dot.at);
        self.with_values(siblings.iter().map(|sibling| sibling.value.as_ref()))
    }

    fn with_record(self, record: &Record) -> Description {
        // At time zero nothing has expired.
        let shown = record.shown_at(WallTime::default());
        if shown.is_map() { self.with_map(shown.siblings()) } else { self.with_siblings(shown.siblings()) }
    }

    /// A map counts as one value, because its entries are not in conflict.
    fn with_map(self, siblings: &[Sibling]) -> Description {
        let mut entries = Vec::from_iter(siblings.iter().filter_map(|sibling| sibling.value.as_deref()));
        entries.sort_unstable();
        self.with_values([Some(&[b"{", &entries.join(&b", "[..])[..], b"}"].concat().into())])
    }
}

/// Describes a client's request, if it concerns one of `keys`.
pub(super) fn request(request: &Request, keys: &[Bytes]) -> Option<(Bytes, Description)> {
    let followed = |key: &Bytes| keys.iter().find(|followed| *followed == key).cloned();
    let named = |label: &str| Description::new(Purpose::Request, label);
    match request {
        Request::Key(KeyRequest::Write(write)) => {
            let key = followed(&write.key)?;
            let value = write.mutation.value();
            if let Some(name) = write.mutation.as_map_edit().and_then(|edit| edit.name()) {
                let label = if value.is_some() { "map put" } else { "map remove" };
                return Some((key, named(label).with_values([Some(name)])));
            }
            let label = match &write.mutation {
                Mutation::Increment { by } => format!("increment {by}"),
                Mutation::Fetch => "get for update".to_owned(),
                mutation if mutation.is_conditional() => "compare-and-set".to_owned(),
                _ => if value.is_some() { "put" } else { "delete" }.to_owned(),
            };
            Some((key, named(&label).with_values(value.map(Some))))
        }
        Request::Key(KeyRequest::Read(read)) => Some((followed(&read.key)?, named("get"))),
        Request::Node(NodeRequest::DirectRead(read)) => {
            Some((read.keys.iter().find_map(|asked| followed(&asked.key))?, named("direct get")))
        }
        Request::Key(KeyRequest::Explain { key }) => Some((followed(key)?, named("explain"))),
        Request::Range(RangeRequest::Insert(insert)) => insert.entries.iter().find_map(|(key, mutation)| {
            Some((followed(key)?, named("insert").with_values([mutation.value()])))
        }),
        _ => None,
    }
}

/// Describes the response to a client's request.
pub(super) fn response(answer: &Answer, purpose: Purpose) -> Description {
    let named = |label: &str| Description::new(purpose, label);
    let found = |values: &[Sibling]| {
        named(if values.is_empty() { "no value" } else { "value" }).with_siblings(values)
    };
    match answer {
        Answer::Written(written) => named(match written.outcome {
            Outcome::Committed => "committed",
            Outcome::Unknown => "unknown",
            Outcome::NotApplied => "not applied",
        }),
        Answer::ConditionFailed { .. } => named("not applied"),
        Answer::Read(read) if !read.fields.is_empty() => named("value").with_map(&read.values),
        Answer::Read(read) if read.available => found(&read.values),
        Answer::Read(_) => named("unavailable"),
        Answer::Direct(Some(reply)) => match &reply.keys[..] {
            [Ok(held)] => held.shown.as_ref().map_or(named("digest"), |shown| found(&shown.values)),
            [Err(_)] => named("declined"),
            keys => named(&format!("{} keys", keys.len())),
        },
        Answer::Direct(None) => named("declined"),
        Answer::Refused(problem) => named(&problem.code.name().replace('_', " ")),
        _ => named("reply"),
    }
}

/// Describes a message between nodes that names one of `keys`. Also returns its request id, or 0.
pub(super) fn peer_request(
    message: &PeerMessage,
    keys: &[Bytes],
    sender_is_replica: impl Fn(&[u8]) -> bool,
) -> Option<(Bytes, u64, Description)> {
    let followed = |key: &Bytes| keys.iter().find(|followed| *followed == key).cloned();
    let new = Description::new;
    match message {
        PeerMessage::Replicate { request, key, record, .. } => {
            let key = followed(key)?;
            let paxos = |phase| Description { ballot: record.promised(), ..new(Purpose::Paxos, phase) };
            let description = if request.0 == 0 {
                new(Purpose::Repair, "read repair").with_record(record)
            } else if !sender_is_replica(&key) {
                new(Purpose::Hint, "deliver hint").with_record(record)
            } else if !record.is_register() {
                new(Purpose::Write, "replicate").with_record(record)
            } else if record.is_settled() {
                paxos("accept").with_record(record)
            } else {
                paxos("prepare")
            };
            Some((key, request.0, description))
        }
        PeerMessage::Fetch { request, key, .. } => {
            Some((followed(key)?, request.0, new(Purpose::Read, "read")))
        }
        PeerMessage::Hint { request, key, record, .. } => {
            Some((followed(key)?, request.0, new(Purpose::Hint, "hint").with_record(record)))
        }
        PeerMessage::Forward { request: id, ask, .. } => {
            let (key, asked) = request(&ask.clone().into(), keys)?;
            let label = format!("forward {}", asked.label);
            Some((key, id.0, Description { purpose: Purpose::Forward, label, ..asked }))
        }
        PeerMessage::AntiEntropy(AntiEntropyMessage::Records { items, .. }) => {
            items.iter().find_map(|item| {
                Some((
                    followed(&item.key)?,
                    0,
                    new(Purpose::Repair, "anti-entropy").with_record(&item.record),
                ))
            })
        }
        PeerMessage::AntiEntropy(AntiEntropyMessage::PulledRecords { items, .. }) => {
            items.iter().find_map(|item| {
                Some((followed(&item.key)?, 0, new(Purpose::Repair, "copy").with_record(&item.record)))
            })
        }
        PeerMessage::Insert(InsertMessage::Probe { request, keys }) => Some((
            keys.iter().find_map(|(_, key)| followed(key))?,
            request.0,
            new(Purpose::Read, "is it new?"),
        )),
        PeerMessage::Insert(InsertMessage::Replicate { request, records, .. }) => {
            records.iter().find_map(|item| {
                Some((
                    followed(&item.key)?,
                    request.0,
                    new(Purpose::Write, "replicate").with_record(&item.record),
                ))
            })
        }
        PeerMessage::Gc(GcMessage::Propose { keys, .. }) => {
            Some((keys.iter().find_map(|(key, _)| followed(key))?, 0, new(Purpose::Repair, "propose GC")))
        }
        PeerMessage::Gc(GcMessage::Commit { removed, compacted, .. }) => {
            let key = removed.iter().chain(compacted).find_map(|(key, _)| followed(key))?;
            Some((key, 0, new(Purpose::Repair, "commit GC")))
        }
        _ => None,
    }
}

/// The id of the request that a message replies to.
pub(super) fn reply_to(message: &PeerMessage) -> Option<u64> {
    let request = match message {
        PeerMessage::Stored { request, .. }
        | PeerMessage::Fetched { request, .. }
        | PeerMessage::Refused { request, .. }
        | PeerMessage::Forwarded { request, .. }
        | PeerMessage::Hinted { request, .. }
        | PeerMessage::Insert(InsertMessage::Reply { request, .. }) => request,
        PeerMessage::Equal(equal) => &equal.request,
        _ => return None,
    };
    // Repairs all have the id 0, so a reply to one cannot be traced to a key.
    (request.0 != 0).then_some(request.0)
}

/// Describes the reply to `request`.
pub(super) fn reply(message: &PeerMessage, request: &Description) -> Description {
    let named = |label: &str| Description::new(request.purpose, label);
    match (message, request.ballot) {
        (PeerMessage::Fetched { record: Some(record), .. }, Some(ballot)) => {
            let vote = match request.label.as_str() {
                _ if record.promised() > Some(ballot) => named("rejected"),
                "prepare" => named("promise").with_record(record),
                _ => named("accepted"),
            };
            Description { ballot: record.promised(), ..vote }
        }
        (PeerMessage::Fetched { record: Some(record), .. }, None) => named("has").with_record(record),
        (PeerMessage::Fetched { record: None, .. }, _) => named("has nothing"),
        (PeerMessage::Equal(_), ballot @ Some(_)) => Description { ballot, ..named("accepted") },
        (PeerMessage::Equal(_), None) => named("has the same"),
        (PeerMessage::Refused { .. }, _) => named("refused"),
        (PeerMessage::Forwarded { answer, .. }, _) => response(answer, request.purpose),
        _ => named("ack"),
    }
}

pub(super) fn gossip(gossip: &Gossip) -> Description {
    let label = match gossip.body {
        Body::Ping { .. } => "heartbeat",
        Body::Ack { .. } | Body::IndirectAck { .. } => "heartbeat ack",
        Body::PingRequest { .. } => "indirect heartbeat",
        _ => "gossip",
    };
    Description::new(Purpose::Gossip, label)
}
