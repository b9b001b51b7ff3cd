//! Records the messages between clients, nodes and disks.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::Applied;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Request};
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::{DiskReply, DiskRequest, Stored, Ticket};

use super::super::host;
use super::super::options::Recording;
use super::line::{Line, Topic};
use super::{About, Trace, key_of, key_of_request};
use super::{show_answer, show_disk_reply, show_message, show_record, show_request};

/// Messages with a longer delay are marked as late when they are sent.
const LATE_MICROS: u64 = 50_000;

/// Maps replies, which name no key, to the keys of their requests.
#[derive(Default)]
pub(super) struct ReplyKeys {
    /// Requests to other hosts: (host, request number).
    requests: BTreeMap<(usize, u64), Bytes>,
    /// Requests to disks: (host, ticket).
    tickets: BTreeMap<(usize, u64), Bytes>,
    /// Each host's record of the recorded key.
    pub(super) disk_contents: BTreeMap<usize, DiskContent>,
}

/// A disk's record of the recorded key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in super::super) struct DiskContent {
    /// In memory and visible to readers; lost by a crash.
    pub(in super::super) applied: Option<String>,
    /// In the synced log.
    pub(in super::super) durable: Option<String>,
    /// The log position through which `applied` becomes `durable`.
    due: Option<u64>,
}

/// The outcome of sending a message.
pub(in super::super) enum SendOutcome {
    Arrives(Moment),
    Lost,
    /// No process listens at the destination.
    Unheard,
}

impl Trace {
    /// A client sends a request to a node.
    pub(in super::super) fn asked(&mut self, at: Moment, client: usize, to: usize, request: &Request) {
        let who = || format!("c{} -> {}", client + 1, host::name(to));
        let about = key_of_request(request).map_or(About::Chatter, |key| About::Key(key));
        self.add_line(at, about, Topic::Asked, who, || show_request(request));
    }

    /// A node responds to a client. `key` is the request's key, if known.
    pub(in super::super) fn answered(
        &mut self,
        at: Moment,
        from: usize,
        client: usize,
        key: Option<&Bytes>,
        answer: &Answer,
    ) {
        let who = || format!("{} -> c{}", host::name(from), client + 1);
        let about = key.map_or(About::Chatter, |key| About::Key(key));
        self.add_line(at, about, Topic::Answered, who, || show_answer(answer));
    }

    /// A node sends a message to a peer.
    pub(in super::super) fn sent(
        &mut self,
        at: Moment,
        from: usize,
        to: usize,
        message: &PeerMessage,
        outcome: &SendOutcome,
    ) {
        if !self.records_keys() {
            return;
        }
        if let (Some(key), Some(number)) = (key_of(message), number_of(message)) {
            self.reply_keys.requests.insert((from, number), key.clone());
        }
        let key = self.key_in(to, message);
        let about = key.as_ref().map_or(About::Chatter, |key| About::Key(key));
        let who = || format!("{} -> {}", host::name(from), host::name(to));
        self.add_line(at, about, Topic::Sent, who, || {
            let outcome = match outcome {
                SendOutcome::Lost => ", lost".to_owned(),
                SendOutcome::Unheard => format!(", lost: {} is down", host::name(to)),
                SendOutcome::Arrives(arrival) if arrival.0 > at.0 + LATE_MICROS => {
                    format!(", delayed by {} ms", (arrival.0 - at.0) / 1_000)
                }
                SendOutcome::Arrives(_) => String::new(),
            };
            format!("{}{outcome}", show_message(message))
        });
    }

    /// A node receives a message from a peer.
    pub(in super::super) fn received(
        &mut self,
        at: Moment,
        to: usize,
        from: Option<usize>,
        message: &PeerMessage,
    ) {
        if !self.records_keys() {
            return;
        }
        let key = key_of(message).cloned().or_else(|| self.key_in(to, message));
        let about = key.as_ref().map_or(About::Chatter, |key| About::Key(key));
        let who = || format!("{} <- {}", host::name(to), from.map_or("?".to_owned(), host::name));
        self.add_line(at, about, Topic::Received, who, || show_message(message));
    }

    /// A node sends a request to its disk.
    pub(in super::super) fn disk_asked(&mut self, index: usize, ticket: Ticket, request: &DiskRequest) {
        if !self.records_keys() {
            return;
        }
        if let Some((_, key)) = request.slot_and_key() {
            self.reply_keys.tickets.insert((index, ticket.0), key.clone());
        }
    }

    /// A disk replies.
    pub(in super::super) fn disk_replied(&mut self, at: Moment, index: usize, reply: &DiskReply) {
        if !self.records_keys() {
            return;
        }
        let key = match reply {
            DiskReply::Applied { ticket, .. }
            | DiskReply::Read { ticket, .. }
            | DiskReply::ReadHash { ticket, .. } => self.reply_keys.tickets.remove(&(index, ticket.0)),
            _ => None,
        };
        let about = key.as_ref().map_or(About::Chatter, |key| About::Key(key));
        let is_recorded = matches!(self.recording, Recording::Key(_)) && self.wants(&about);
        self.add_line(at, about, Topic::Disk, || host::name(index), || show_disk_reply(reply));
        if is_recorded {
            self.reply_keys.disk_contents.entry(index).or_default().learn(reply);
        }
        if let DiskReply::Durable { through } = reply
            && let Some(content) = self.reply_keys.disk_contents.get_mut(&index)
            && let Some(text) = content.synced(through.0)
        {
            let line = Line { at, who: host::name(index), topic: Topic::Disk, text };
            self.lines.push(line);
        }
    }

    /// A process exited. Anything that was not durable may have been lost.
    pub(in super::super) fn disk_closed(&mut self, index: usize) {
        self.reply_keys.tickets.retain(|(host, _), _| *host != index);
        self.reply_keys.requests.retain(|(host, _), _| *host != index);
        if let Some(content) = self.reply_keys.disk_contents.get_mut(&index) {
            content.applied = None;
            content.due = None;
        }
    }

    /// Each host's last observed record of the recorded key.
    pub(in super::super) fn disk_contents(&self) -> Vec<(usize, DiskContent)> {
        self.reply_keys.disk_contents.iter().map(|(host, content)| (*host, content.clone())).collect()
    }

    /// The key that a message concerns. For a reply, this is the key of the request that `asker` sent.
    fn key_in(&self, asker: usize, message: &PeerMessage) -> Option<Bytes> {
        if let Some(key) = key_of(message) {
            return Some(key.clone());
        }
        self.reply_keys.requests.get(&(asker, number_of(message)?)).cloned()
    }
}

impl DiskContent {
    fn learn(&mut self, reply: &DiskReply) {
        let (lsn, record) = match reply {
            DiskReply::Applied { lsn, applied, .. } => match applied {
                Applied::Changed { record, .. }
                | Applied::Unchanged { record }
                | Applied::Adopted { record, .. } => (lsn, show_record(record)),
                Applied::Refused(_) => return,
            },
            DiskReply::Read { lsn, stored: Stored::Present(record), .. } => (lsn, show_record(record)),
            DiskReply::Read { lsn, stored: Stored::Absent, .. } => (lsn, "nothing".to_owned()),
            _ => return,
        };
        if self.applied.as_ref() != Some(&record) {
            self.due = (self.durable.as_ref() != Some(&record)).then_some(lsn.0);
            self.applied = Some(record);
        }
    }

    /// The log is synced through this position. Returns the line to record.
    fn synced(&mut self, through: u64) -> Option<String> {
        self.due.take_if(|due| *due <= through)?;
        self.durable.clone_from(&self.applied);
        self.durable.as_ref().filter(|held| *held != "nothing").map(|held| format!("disk: durable, {held}"))
    }
}

/// The id that links a request to its reply. `None` for messages that have no reply.
fn number_of(message: &PeerMessage) -> Option<u64> {
    let request = match message {
        PeerMessage::Replicate { request, .. }
        | PeerMessage::Stored { request, .. }
        | PeerMessage::Fetch { request, .. }
        | PeerMessage::Fetched { request, .. }
        | PeerMessage::Refused { request, .. }
        | PeerMessage::Forward { request, .. }
        | PeerMessage::Forwarded { request, .. } => request.0,
        PeerMessage::Insert(
            InsertMessage::Probe { request, .. }
            | InsertMessage::Replicate { request, .. }
            | InsertMessage::Reply { request, .. },
        ) => request.0,
        PeerMessage::Equal(equal) => equal.request.0,
        _ => return None,
    };
    (request != 0).then_some(request)
}
