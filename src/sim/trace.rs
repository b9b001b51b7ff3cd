//! The trace of a run: a hash of all events and, optionally, lines of text.

mod line;
mod steps;
mod traffic;

use std::fmt::Write as _;

use bytes::Bytes;
use starling_check::history::show_level;
use starling_core::causality::{Record, Sibling};
use starling_core::id::RequestId;
use starling_core::time::Moment;
use starling_core::wire::antientropy::AntiEntropyMessage;
use starling_core::wire::client::{
    self, Answer, KeyRequest, Mutation, NodeRequest, Outcome, RangeRequest, Request,
};
use starling_core::wire::direct_read::{Held, Skipped};
use starling_core::wire::gc::GcMessage;
use starling_core::wire::insert::{InsertMessage, InsertReply, Insertion};
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::{CorruptionKind, DiskReply, Stored};
use xxhash_rust::xxh3::Xxh3;

use super::options::Recording;
pub use line::{Line, Topic};
pub(super) use traffic::{DiskContent, SendOutcome};

/// The subject of a line, which decides whether it is recorded.
pub(super) enum About<'a> {
    /// The whole cluster: a fault, a start, a stop.
    All,
    /// One key.
    Key(&'a [u8]),
    /// Background traffic, such as gossip, that concerns no single key.
    Chatter,
}

/// Hashes all events and records the requested lines.
#[derive(Default)]
pub(super) struct Trace {
    hasher: Xxh3,
    recording: Recording,
    pub(super) lines: Vec<Line>,
    scratch: Vec<u8>,
    /// The fault number to attach to the next cluster-wide line.
    fault: Option<u32>,
    reply_keys: traffic::ReplyKeys,
}

impl Trace {
    pub(super) fn new(recording: Recording) -> Trace {
        Trace { recording, ..Trace::default() }
    }

    /// Adds an event to the hash: its kind, place and time.
    pub(super) fn event(&mut self, at: Moment, kind: u8, place: usize, number: u64) {
        let mut bytes = [0; 25];
        bytes[0] = kind;
        bytes[1..9].copy_from_slice(&at.0.to_le_bytes());
        bytes[9..17].copy_from_slice(&(place as u64).to_le_bytes());
        bytes[17..25].copy_from_slice(&number.to_le_bytes());
        self.hasher.update(&bytes);
    }

    /// Adds the bytes that `encode` produces to the hash.
    ///
    /// Returns its size in bytes.
    pub(super) fn content(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        self.scratch.clear();
        encode(&mut self.scratch);
        self.hasher.update(&self.scratch);
        self.scratch.len()
    }

    /// Sets the fault number to attach to the next cluster-wide line.
    pub(super) fn fault(&mut self, number: Option<u32>) {
        self.fault = number;
    }

    /// Records a line, if the recording mode includes it.
    pub(super) fn line(&mut self, at: Moment, about: About<'_>, text: impl FnOnce() -> String) {
        let fault = if matches!(about, About::All) { self.fault.take() } else { None };
        if self.wants(&about) {
            let text = match fault {
                Some(number) => format!("{}  (fault {number})", text()),
                None => text(),
            };
            let topic = if matches!(about, About::All) { Topic::Fault } else { Topic::Other };
            self.lines.push(Line::with_subject(at, topic, text));
        }
    }

    /// Records a line with a topic, if the recording mode includes it.
    fn add_line(
        &mut self,
        at: Moment,
        about: About<'_>,
        topic: Topic,
        who: impl FnOnce() -> String,
        text: impl FnOnce() -> String,
    ) {
        if self.wants(&about) {
            self.lines.push(Line { at, who: who(), topic, text: text() });
        }
    }

    fn wants(&self, about: &About<'_>) -> bool {
        match (&self.recording, about) {
            (Recording::Nothing, _) => false,
            (Recording::Everything, _) | (_, About::All) => true,
            (Recording::Key(wanted), About::Key(key)) => wanted == key,
            _ => false,
        }
    }

    /// Whether the recording mode includes any lines about keys.
    fn records_keys(&self) -> bool {
        matches!(self.recording, Recording::Key(_) | Recording::Everything)
    }

    /// The hash of all events so far.
    pub(super) fn hash(&self) -> u64 {
        self.hasher.digest()
    }
}

/// The key that a message concerns, or the first if there are several.
pub(super) fn key_of(message: &PeerMessage) -> Option<&Bytes> {
    match message {
        PeerMessage::Replicate { key, .. }
        | PeerMessage::Fetch { key, .. }
        | PeerMessage::Hint { key, .. } => Some(key),
        PeerMessage::Insert(InsertMessage::Probe { keys, .. }) => keys.first().map(|(_, key)| key),
        PeerMessage::Insert(InsertMessage::Replicate { records, .. }) => {
            records.first().map(|item| &item.key)
        }
        PeerMessage::Forward { ask, .. } => Some(ask.key()),
        _ => None,
    }
}

/// The key that a request concerns, if any.
pub(super) fn key_of_request(request: &Request) -> Option<&Bytes> {
    match request {
        Request::Key(request) => Some(request.key()),
        Request::Node(NodeRequest::DirectRead(read)) => read.keys.first().map(|asked| &asked.key),
        Request::Range(RangeRequest::Insert(insert)) => insert.entries.first().map(|(key, _)| key),
        Request::Range(_) | Request::Node(_) | Request::Server(_) => None,
    }
}

pub(super) fn show_key(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Formats the siblings of a record.
pub(super) fn show_record(record: &Record) -> String {
    let mut text = String::from("[");
    for (index, sibling) in record.siblings().iter().enumerate() {
        let separator = if index == 0 { "" } else { " " };
        let value = match record.subtotal(sibling.dot) {
            Some(total) => format!("{total:+}"),
            None => sibling.value.as_ref().map_or("deleted".to_owned(), |value| show_key(value)),
        };
        let _ = write!(text, "{separator}{value}@{:04x}", sibling.dot.actor.0 >> 48);
    }
    text + "]" + &record.lock().map_or(String::new(), |lock| format!(" with {}", steps::show_lock(lock)))
}

/// The last digits of a request id, enough to tell requests apart. Repairs have no id.
fn number(request: RequestId) -> String {
    if request.0 == 0 { ", as repair,".to_owned() } else { format!(" #{:03x}", request.0 & 0xfff) }
}

pub(super) fn show_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Hello(_) | PeerMessage::RunHistory(_) => "hello".to_owned(),
        PeerMessage::SlowDisk => "slow disk".to_owned(),
        PeerMessage::Link(_) => "link".to_owned(),
        PeerMessage::Replicate { request, key, record, .. } => {
            format!("replicate{} {} {}", number(*request), show_key(key), show_record(record))
        }
        PeerMessage::Stored { request, .. } => format!("stored{}", number(*request)),
        PeerMessage::Fetch { request, key, .. } => format!("fetch{} {}", number(*request), show_key(key)),
        PeerMessage::Fetched { request, record, .. } => {
            let held = record.as_ref().map_or("nothing".to_owned(), show_record);
            format!("fetched{} {held}", number(*request))
        }
        PeerMessage::Equal(equal) => format!("fetched{} same hash", number(equal.request)),
        PeerMessage::Refused { request, reason } => format!("refused{} {reason:?}", number(*request)),
        PeerMessage::Forward { request, ask, .. } => {
            format!("forward{} {}", number(*request), show_request(&ask.clone().into()))
        }
        PeerMessage::Forwarded { request, answer, .. } => {
            format!("forwarded{} {}", number(*request), show_answer(answer))
        }
        PeerMessage::Gossip(gossip) => format!("gossip {gossip:?}"),
        PeerMessage::Hint { request, key, record, .. } => {
            format!("hint{} {} {}", number(*request), show_key(key), show_record(record))
        }
        PeerMessage::Hinted { request, .. } => format!("hinted{}", number(*request)),
        PeerMessage::AskHints { request, slots } => {
            format!("any hints for {} slots?{}", slots.len(), number(*request))
        }
        PeerMessage::NoHints { request, slots } => {
            format!("no hints for {} slots{}", slots.len(), number(*request))
        }
        PeerMessage::AntiEntropy(antientropy) => show_antientropy_message(antientropy),
        PeerMessage::Gc(gc) => show_gc_message(gc),
        PeerMessage::Ring(ring) => format!("ring {ring:?}"),
        PeerMessage::History(history) => format!("history {history:?}"),
        PeerMessage::Insert(insert) => show_insert(insert),
        PeerMessage::Keys(keys) => format!("keys {keys:?}"),
    }
}

fn show_insert(message: &InsertMessage) -> String {
    match message {
        InsertMessage::Probe { request, keys } => {
            let keys = Vec::from_iter(keys.iter().map(|(_, key)| show_key(key)));
            format!("probe{} {}", number(*request), keys.join(" "))
        }
        InsertMessage::Replicate { request, records, .. } => {
            let records =
                records.iter().map(|item| format!(" {} {}", show_key(&item.key), show_record(&item.record)));
            format!("replicate{}{}", number(*request), String::from_iter(records))
        }
        InsertMessage::Reply { request, reply: InsertReply::Absent(is_absent), .. } => {
            format!(
                "probed{} {} new",
                number(*request),
                is_absent.iter().filter(|is_absent| **is_absent).count()
            )
        }
        InsertMessage::Reply { request, reply: InsertReply::Stored(entries), .. } => {
            format!("stored{} {}", number(*request), entries.iter().filter(|entry| entry.0 > 0).count())
        }
    }
}

/// Formats a tombstone GC message.
fn show_gc_message(gc: &GcMessage) -> String {
    match gc {
        GcMessage::Propose { slot, epoch, keys, .. } => {
            let names: Vec<_> = keys.iter().map(|(key, _)| show_key(key)).collect();
            format!("propose GC of {} in slot {slot}, round {}", names.join(" "), epoch.0)
        }
        GcMessage::Agreed { slot, epoch, equal, .. } => {
            let held = equal.iter().filter(|equal| **equal).count();
            format!("agreed to GC round {} of slot {slot}, {held} of {} held", epoch.0, equal.len())
        }
        GcMessage::Declined { slot, epoch, why, .. } => {
            format!("declined GC round {} of slot {slot}: {why:?}", epoch.0)
        }
        GcMessage::Commit { slot, epoch, removed, compacted, .. } => {
            let names: Vec<_> = removed.iter().chain(compacted).map(|(key, _)| show_key(key)).collect();
            format!("commit GC round {} of slot {slot}: {}", epoch.0, names.join(" "))
        }
        GcMessage::Done { slot, epoch } => format!("finished GC round {} of slot {slot}", epoch.0),
        GcMessage::Ask { request, slot } => format!("why is GC of slot {slot} waiting?{}", number(*request)),
        GcMessage::Told { request, wait } => format!("GC is waiting: {wait:?}{}", number(*request)),
    }
}

/// Formats an anti-entropy message.
fn show_antientropy_message(antientropy: &AntiEntropyMessage) -> String {
    match antientropy {
        AntiEntropyMessage::Compare { id, ranges, .. } => {
            format!("compare #{} {} ranges", id.0, ranges.len())
        }
        AntiEntropyMessage::Compared { id, differing, .. } => {
            format!("compared #{} {} differ", id.0, differing.len())
        }
        AntiEntropyMessage::Offer { id, ranges, .. } => format!("offer #{} {} ranges", id.0, ranges.len()),
        AntiEntropyMessage::Records { items, .. } => {
            let items: Vec<String> = items
                .iter()
                .map(|item| format!("{} {}", show_key(&item.key), show_record(&item.record)))
                .collect();
            format!("records {}", items.join(", "))
        }
        AntiEntropyMessage::Answered { id, lacking, .. } => {
            format!("offer reply #{} {} missing", id.0, lacking.len())
        }
        AntiEntropyMessage::Refused { id, reason } => format!("refused anti-entropy #{} {reason:?}", id.0),
        AntiEntropyMessage::Completed => "anti-entropy completed".to_owned(),
        AntiEntropyMessage::Nudge { slots } => format!("nudge about {slots:?}"),
        AntiEntropyMessage::CompareSlots { id, slots, .. } => {
            format!("compare slots #{} {} slots", id.0, slots.len())
        }
        AntiEntropyMessage::SlotsCompared { id, differing, voteless: unreadable, .. } => {
            format!("slots compared #{} {} differ, {} not readable", id.0, differing.len(), unreadable.len())
        }
        AntiEntropyMessage::PullRecords { id, slot, held, .. } => {
            format!("pull #{} slot {slot}, {} held", id.0, held.len())
        }
        AntiEntropyMessage::PulledRecords { id, items, is_whole, .. } => {
            let whole = if *is_whole { "" } else { ", possibly incomplete" };
            format!("pulled #{} {} records{whole}", id.0, items.len())
        }
    }
}

fn show_write(write: &client::Write) -> String {
    let word = |text: &Bytes| format!(" {}", show_key(text));
    let attempt = if write.attempt > 1 { format!(", attempt {}", write.attempt) } else { String::new() };
    let (verb, arguments) = match &write.mutation {
        Mutation::Put { value, .. } | Mutation::PutIf { value, .. } => ("put", word(value)),
        Mutation::Delete { .. } | Mutation::DeleteIf { .. } => ("delete", String::new()),
        Mutation::Increment { by } => ("increment", format!(" {by}")),
        Mutation::Map(edit) => ("map edit", edit.name().into_iter().chain(&edit.value).map(word).collect()),
        Mutation::Step(step) => {
            return steps::show_step(&write.key, step) + &attempt;
        }
        Mutation::Fetch => ("fetch", String::new()),
        Mutation::Replace(replace) => ("replace", replace.value.iter().map(word).collect()),
    };
    format!(
        "{verb} {}{arguments} {}, w={}{}{attempt}",
        show_key(&write.key),
        if write.mutation.context().is_some() { "with its context" } else { "blind" },
        show_level(write.w),
        if write.sloppy { ", sloppy" } else { "" },
    )
}

pub(super) fn show_request(request: &Request) -> String {
    match request {
        Request::Key(KeyRequest::Write(write)) => show_write(write),
        Request::Key(KeyRequest::Read(read)) => {
            let atomic = read.atomic.map_or("", |atomic| if atomic { ", atomic" } else { ", atomic=false" });
            let what = match read.mode {
                client::ReadMode::Values => "",
                client::ReadMode::Context => "the context of ",
                client::ReadMode::Peek => "the revision of ",
            };
            format!("get {what}{} r={}{atomic}", show_key(&read.key), show_level(read.r))
        }
        Request::Range(RangeRequest::Insert(insert)) => {
            let entries = insert.entries.iter().map(|(key, mutation)| {
                let value = mutation.value().map_or("deleted".to_owned(), |value| show_key(value));
                format!(" {} {value}{},", show_key(key), mutation.context().map_or("", |_| " with a context"))
            });
            format!("insert{} w={}", String::from_iter(entries), show_level(insert.w))
        }
        Request::Node(NodeRequest::DirectRead(read)) => {
            format!(
                "get {} directly, {}",
                Vec::from_iter(read.keys.iter().map(|asked| show_key(&asked.key))).join(", "),
                if read.wants_values { "values" } else { "hash" }
            )
        }
        Request::Key(KeyRequest::Explain { key }) => format!("explain {}", show_key(key)),
        Request::Node(NodeRequest::Hold(hold)) => steps::show_hold(hold),
        Request::Range(other) => format!("{other:?}"),
        Request::Node(other) => format!("{other:?}"),
        Request::Server(other) => format!("{other:?}"),
    }
}

fn show_values(siblings: &[Sibling], deleted: bool) -> String {
    let values = Vec::from_iter(siblings.iter().filter_map(|sibling| sibling.value.as_deref()).map(show_key));
    format!("[{}]{}", values.join(" "), if deleted { " deleted" } else { "" })
}

pub(super) fn show_answer(answer: &Answer) -> String {
    match answer {
        Answer::Written(written) => format!(
            "{}, {} sibling{}, {} ack{}{}",
            match written.outcome {
                Outcome::Committed => "committed",
                Outcome::Unknown => "unknown",
                Outcome::NotApplied => "not applied",
            },
            written.siblings,
            if written.siblings == 1 { "" } else { "s" },
            written.acks.len(),
            if written.acks.len() == 1 { "" } else { "s" },
            written.problem.as_ref().map_or(String::new(), |problem| format!(", {}", problem.code.name())),
        ),
        Answer::ConditionFailed { found, is_final } => {
            let values = show_values(&found.values, found.deleted);
            format!("condition failed on {values}{}", if *is_final { ", for all attempts" } else { "" })
        }
        Answer::Inserted(inserted) => {
            let show = |outcome: &Insertion| match outcome {
                Insertion::Committed(_) => "committed",
                Insertion::Unknown => "unknown",
                Insertion::NotApplied => "not applied",
            };
            Vec::from_iter(inserted.outcomes.iter().map(show)).join(", ")
        }
        Answer::Stepped(stepped) => steps::show_stepped(stepped),
        Answer::Busy => "busy".to_owned(),
        Answer::Direct(None) => "declined".to_owned(),
        Answer::Direct(Some(reply)) => {
            let show = |state: &Result<Held, Skipped>| match state {
                Ok(Held { shown, hash, .. }) => {
                    let values = shown.as_ref().map(|shown| show_values(&shown.values, shown.deleted) + ", ");
                    format!("{}hash {:08x}", values.unwrap_or_default(), hash.0 as u32)
                }
                Err(Skipped::Declined) => "declined".to_owned(),
                Err(Skipped::Later) => "later".to_owned(),
            };
            Vec::from_iter(reply.keys.iter().map(show)).join("; ")
        }
        Answer::Read(read) if read.available => show_values(&read.values, read.deleted),
        Answer::Read(read) => {
            format!(
                "unavailable: {}",
                read.problem.as_ref().map_or("", |problem| problem
                    .message
                    .split("; try")
                    .next()
                    .unwrap_or(""))
            )
        }
        Answer::Refused(problem) => format!("refused, {}: {}", problem.code.name(), problem.message),
        Answer::Explained(explanation) => {
            let replicas: Vec<String> = explanation
                .replicas
                .iter()
                .map(|replica| match &replica.record {
                    Ok(Some(record)) => show_record(record),
                    Ok(None) => "absent".to_owned(),
                    Err(problem) => problem.code.name().to_owned(),
                })
                .collect();
            replicas.join(" | ")
        }
        other => format!("{other:?}"),
    }
}

pub(super) fn show_disk_reply(reply: &DiskReply) -> String {
    match reply {
        DiskReply::Applied { lsn, applied, .. } => {
            use starling_core::causality::Applied;
            match applied {
                Applied::Changed { record, amnesia } => {
                    let amnesia = if *amnesia { ", which reveals lost writes" } else { "" };
                    format!("disk: applied, {} (entry {}){amnesia}", show_record(record), lsn.0)
                }
                Applied::Unchanged { record } => format!("disk: unchanged, {}", show_record(record)),
                Applied::Adopted { record, .. } => format!("disk: already applied, {}", show_record(record)),
                Applied::Refused(refusal) => format!("disk: refused, {refusal}"),
            }
        }
        DiskReply::Read { stored, .. } => match stored {
            Stored::Absent => "disk: key not found".to_owned(),
            Stored::Present(record) => format!("disk: reads {}", show_record(record)),
            Stored::Lost => "disk: record lost".to_owned(),
        },
        DiskReply::ReadHash { found: Some(found), .. } => {
            format!("disk: reads hash {:08x}", found.hash.0 as u32)
        }
        DiskReply::ReadHash { found: None, .. } => "disk: record lost".to_owned(),
        DiskReply::Removed { lsn, is_gone: true, .. } => format!("disk: removed (entry {})", lsn.0),
        DiskReply::Removed { .. } => "disk: not removed, because the record has changed".to_owned(),
        DiskReply::MetaApplied { lsn, .. } => format!("disk: metadata updated (entry {})", lsn.0),
        DiskReply::Sums { first, last, sums, .. } => {
            format!("disk: checksums of {} slots from {first} to {last}", sums.len())
        }
        DiskReply::Listed { page, .. } => {
            format!("disk: lists {} keys", page.as_ref().map_or(0, |page| page.entries.len()))
        }
        DiskReply::DueListed { page, .. } => {
            format!("disk: listed {} due keys", page.as_ref().map_or(0, |page| page.keys.entries.len()))
        }
        DiskReply::Compared { is_equal, .. } => {
            let equal = is_equal.iter().filter(|is_equal| **is_equal).count();
            format!("disk: has {equal} of {} records", is_equal.len())
        }
        DiskReply::KeysListed { page, .. } => {
            format!("disk: lists {} keys of all slots", page.as_ref().map_or(0, |page| page.keys.len()))
        }
        DiskReply::History { .. } => "disk: reads the change history".to_owned(),
        DiskReply::ReadMany { found, .. } => format!("disk: read {} keys", found.len()),
        DiskReply::CorruptDropped { dropped, .. } => {
            format!("disk: dropped {dropped} corrupt records from a slot")
        }
        DiskReply::CorruptionFound { slots, why } => {
            let wrong = match why {
                CorruptionKind::Corrupt => "unreadable record",
                CorruptionKind::Mismatch => "slot checksum mismatch",
            };
            format!("disk: corruption in {} slots: {wrong}", slots.len())
        }
        DiskReply::Durable { through } => format!("disk: durable through {}", through.0),
    }
}
