//! Clients that use all features on the same keys. Enabled for some seeds.
//!
//! Each key gets two [features](Feature), occasionally more. If a key got all features at once, it would
//! become a register within a few operations. The clients often start at the same moment, so that their
//! operations race while the key changes type.

mod choice;

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::History;
use starling_check::history::shared_keys::{SHARED_OPERATIONS_MAX, SharedAction, SharedKey, SharedOperation};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{
    Answer, Code, DirectRead, Level, Outcome, Read, ReadAnswer, Request, Written,
};
use starling_core::wire::direct_read::agreed;
use starling_core::wire::insert::Insertion;

use self::choice::{Feature, LastRead};
use super::direct_reads::draw_majority;
use super::probe::{Attempts, Phase, Probe};
use super::{ClientAction, ClusterView};

/// Selects these clients' independent random stream.
pub(super) const STREAM: u64 = 0x7368_6172_6564;

const CLIENTS: u64 = 3;

/// How long a client waits for a response before retrying.
const TIMEOUT: Duration = Duration::from_millis(700);

const ATTEMPTS_MAX: u32 = 4;

/// Operations start shortly after a multiple of this.
const BEAT: Duration = Duration::from_millis(250);

/// Every third key is left idle for this long, halfway through its operations. For most seeds this is long
/// enough for tombstone GC.
const REST: Duration = Duration::from_secs(14);

pub(super) struct Sharer {
    /// The seed from which the features of each key are derived. All these clients have the same one.
    seed: u64,
    rng: Rng,
    uses_expiry: bool,
    requests: u64,
    pending: Option<Pending>,
    last_read: Option<LastRead>,
    /// Whether this client does the final reads.
    is_reader: bool,
    phase: Phase,
}

/// The operation in flight.
struct Pending {
    /// The index of the key in the history, and of the operation on the key.
    key: usize,
    index: usize,
    request: Request,
    host: usize,
    attempts: Attempts,
    /// Whether a refusal has shown that further attempts are pointless.
    is_refused: bool,
    /// The replies to a direct read.
    replies: Vec<Answer>,
}

impl Sharer {
    /// The clients of a run.
    pub(super) fn all(seed: u64, uses_expiry: bool) -> impl Iterator<Item = Box<dyn Probe>> {
        (0..CLIENTS).map(move |number| -> Box<dyn Probe> {
            Box::new(Sharer {
                seed,
                rng: Rng::from_number(seed.wrapping_add(number)),
                uses_expiry,
                requests: 0,
                pending: None,
                last_read: None,
                is_reader: number == 0,
                phase: Phase::Running,
            })
        })
    }

    fn begin(&mut self, cluster: &ClusterView<'_>, history: &mut History) -> Pending {
        let host = self.rng.index(cluster.hosts.len());
        let key = self.phase.unread().unwrap_or_else(|| current_key(history, cluster.now));
        // The planted-bug search fixes these clients' seed, so make the features depend on the rest of the
        // run too.
        let began = history.shared_keys[0].operations.first().map_or(cluster.now, |first| first.started);
        let shared = &mut history.shared_keys[key];
        let (action, request) = if self.phase.unread().is_some() {
            let read = Read { key: shared.key.clone(), r: Level::All, atomic: true };
            (SharedAction::Read { atomic: true }, Request::Read(read))
        } else {
            let features = Feature::of_key(self.seed ^ began.0, key, self.uses_expiry);
            let last_read = self.last_read.as_ref().filter(|read| read.key == key);
            choice::draw(&features, shared, last_read, (cluster.now, cluster.time(host)), &mut self.rng)
        };
        let (started, ended, outcome) = (cluster.now, Moment::NEVER, Outcome::Unknown);
        shared.operations.push(SharedOperation { started, ended, action, outcome, values: Vec::new() });
        Pending {
            key,
            index: shared.operations.len() - 1,
            request,
            host,
            attempts: Attempts::default(),
            is_refused: false,
            replies: Vec::new(),
        }
    }

    /// The hosts and requests of the next attempt.
    fn attempt(&mut self, pending: &mut Pending, cluster: &ClusterView<'_>) -> Vec<(usize, Request)> {
        let (sent, in_doubt) = (pending.attempts.sent(), pending.attempts.in_doubt());
        let is_increment = matches!(&pending.request, Request::Write(write) if write.mutation.is_increment());
        // Like the client library, retry an increment on the same node as long as an earlier attempt may
        // still take effect.
        if sent > 0 && (!is_increment || in_doubt == 0) {
            pending.host = self.rng.index(cluster.hosts.len());
        }
        match &mut pending.request {
            Request::Write(write) if is_increment => write.attempt = in_doubt + 1,
            Request::Write(write) => write.attempt = sent + 1,
            Request::DirectRead(DirectRead { key, .. }) => {
                let hosts = draw_majority(key, cluster, &mut self.rng).unwrap_or_default();
                let read = |(place, host)| {
                    (host, Request::DirectRead(DirectRead { key: key.clone(), wants_values: place == 0 }))
                };
                return hosts.into_iter().enumerate().map(read).collect();
            }
            _ => {}
        }
        vec![(pending.host, pending.request.clone())]
    }

    fn end(&mut self, outcome: Outcome, now: Moment, history: &mut History) {
        let Some(pending) = self.pending.take() else { return };
        let operation = &mut history.shared_keys[pending.key].operations[pending.index];
        if outcome != Outcome::Unknown {
            (operation.outcome, operation.ended) = (outcome, now);
        }
    }

    fn read_answered(&mut self, answer: ReadAnswer, now: Moment, history: &mut History) {
        let Some(Pending { key, index, .. }) = self.pending else { return };
        let last = answer.values.len().saturating_sub(1);
        let expires = |place| {
            if place == last { answer.expires } else { answer.others_expire.get(place).copied().flatten() }
        };
        let values = answer.values.iter().enumerate();
        let values =
            values.filter_map(|(place, sibling)| Some((sibling.value.clone()?, expires(place).is_some())));
        history.shared_keys[key].operations[index].values = values.collect();
        self.last_read = Some(LastRead { key, index, answer });
        self.phase.advance(history.shared_keys.len());
        self.end(Outcome::Committed, now, history);
    }

    fn written(&mut self, id: u64, written: &Written, now: Moment, history: &mut History) {
        let Some(pending) = &mut self.pending else { return };
        let code = written.problem.as_ref().map(|problem| problem.code);
        pending.is_refused |= matches!(code, Some(Code::BadRequest | Code::OperationExpired));
        match written.outcome {
            // The condition failed, and that decision is committed, so no attempt can take effect.
            Outcome::Committed if written.found.is_some() => self.end(Outcome::NotApplied, now, history),
            Outcome::Committed => self.end(Outcome::Committed, now, history),
            Outcome::NotApplied => pending.attempts.not_applied(id),
            Outcome::Unknown => {}
        }
    }

    fn next_beat(&mut self, now: Moment) -> Moment {
        let beat = BEAT.as_micros() as u64;
        let jitter_max = *self.rng.pick(&[1_000, 4_000, 30_000, beat]).unwrap_or(&beat);
        Moment((now.0 / beat + 1) * beat + self.rng.below(jitter_max))
    }
}

impl Pending {
    fn may_retry(&self) -> bool {
        matches!(self.request, Request::Write(_)) && self.attempts.sent() < ATTEMPTS_MAX && !self.is_refused
    }
}

/// The index of the first key that has room for an operation and is not being left idle. Adds a key if there
/// is none.
fn current_key(history: &mut History, now: Moment) -> usize {
    let is_open = |(index, key): (usize, &SharedKey)| {
        let is_recent = key.operations.last().is_some_and(|last| now.since(last.started) < REST);
        let rests = index % 3 == 0 && key.operations.len() == SHARED_OPERATIONS_MAX / 2 && is_recent;
        key.operations.len() < SHARED_OPERATIONS_MAX && !rests
    };
    let keys = &mut history.shared_keys;
    keys.iter().enumerate().position(is_open).unwrap_or_else(|| {
        keys.push(SharedKey { key: Bytes::from(format!("shared {}", keys.len())), operations: Vec::new() });
        keys.len() - 1
    })
}

impl Probe for Sharer {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if self.requests == 0 {
            // The planted-bug search fixes these clients' seed, so mix in the time to vary them between runs.
            self.rng = Rng::from_number(self.rng.bits() ^ cluster.now.0);
        }
        if let Some(pending) = self.pending.as_ref().filter(|pending| !pending.may_retry()) {
            self.end(pending.attempts.outcome(), cluster.now, history);
        }
        let mut pending = match self.pending.take() {
            Some(pending) => pending,
            None if self.phase == Phase::Stopped => return None,
            None => self.begin(cluster, history),
        };
        for (host, request) in self.attempt(&mut pending, cluster) {
            self.requests += 1;
            pending.attempts.add(self.requests);
            // The node's deadline outlasts the client's, so retries overlap with earlier attempts.
            let deadline_ms = 3 * TIMEOUT.as_millis() as u32;
            actions.push(ClientAction::Ask { client, host, id: self.requests, deadline_ms, request });
        }
        self.pending = Some(pending);
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let pending = self.pending.as_mut().filter(|pending| pending.attempts.includes(id))?;
        match answer {
            _ if matches!(pending.request, Request::DirectRead(_)) => {
                pending.replies.push(answer);
                if pending.replies.len() < pending.attempts.sent() as usize {
                    return None;
                }
                if let Some(read) = agreed(std::mem::take(&mut pending.replies)) {
                    self.read_answered(read, now, history);
                }
            }
            Answer::Read(read) if read.available => self.read_answered(read, now, history),
            Answer::Written(written) => self.written(id, &written, now, history),
            Answer::Inserted(inserted) => match inserted.outcomes[..] {
                [Insertion::Committed(_)] => self.end(Outcome::Committed, now, history),
                [Insertion::NotApplied] => self.end(Outcome::NotApplied, now, history),
                _ => {}
            },
            _ => pending.attempts.not_applied(id),
        }
        if self
            .pending
            .as_ref()
            .is_some_and(|pending| !pending.may_retry() && pending.attempts.in_doubt() == 0)
        {
            self.end(Outcome::NotApplied, now, history);
        }
        Some(if self.phase.unread().is_some() {
            now + Duration::from_millis(10)
        } else {
            self.next_beat(now)
        })
    }

    fn begin_final_phase(&mut self, history: &mut History) {
        self.pending = None;
        self.phase = Phase::final_reads(if self.is_reader { history.shared_keys.len() } else { 0 });
    }

    fn stop(&mut self) {
        self.phase = Phase::Stopped;
    }

    fn is_idle(&self) -> bool {
        self.phase.unread().is_none()
    }
}
