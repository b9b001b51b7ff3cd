//! Map edits. They take the same steps as a [put](super::put), but need more of the read before the write.
//!
//! An edit can remove only entries that the local replica has. If the client's context covers more, the
//! coordinator catches up from a majority. For an exact context it then tries all replicas. Unless there may be
//! hints, whatever none of them has was garbage-collected or lost, so the edit then goes ahead.
//!
//! An edit whose context the client library has read goes to the node that did that read. Any other coordinator catches up
//! from a quorum, and then goes ahead. Below a majority, it does so even without that quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::causality::{Applied, ContextToken, Dot, MapWrite, PutKind, Record, Refusal};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, MapEdit, Problem, Reason, Write};

use super::env::{Origin, ReplicationEnv};
use super::operation::{Event, Operation, Progress};
use super::put::State;
use super::replicate::Replicate;
use super::request::{Attempt, Failure, not_applied};
use super::wait::Wait;
use super::writes::apply;
use super::writes::catch_up::{CatchUp, CaughtUp};
use super::writes::check::check;

/// How long after its expiry an edit drops an entry. The other nodes' time may be slightly behind.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct MapPut {
    attempt: Attempt,
    state: State,
    /// The replicas that the latest read has asked for.
    has_read: HasRead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HasRead {
    Nothing,
    Quorum,
    AllReplicas,
}

impl MapPut {
    /// Starts an edit. If it is refused up front, responds immediately and returns `None`.
    pub(super) fn start(attempt: Attempt, env: &mut ReplicationEnv<'_>) -> Option<MapPut> {
        let state = check(&attempt, env).and_then(|context| {
            match CatchUp::first(&attempt, &context, read_level(&attempt.write, env), env)? {
                None => apply_locally(
                    &attempt,
                    CaughtUp { base: context.into(), skipped: None },
                    HasRead::Nothing,
                    env,
                ),
                Some(read) => Ok(State::Reading(read)),
            }
        });
        let state = state.map_err(|failure| attempt.fail(failure, env)).ok()?;
        let has_read = if matches!(state, State::Reading(_)) { HasRead::Quorum } else { HasRead::Nothing };
        Some(MapPut { attempt, state, has_read })
    }

    fn on_event(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Result<Progress, Failure> {
        let attempt = &mut self.attempt;
        match (&mut self.state, event) {
            (State::Reading(read), Event::RingChanged { fresh }) => {
                self.has_read = HasRead::Quorum;
                read.restart(fresh, attempt, read_level(&attempt.write, env), env)?;
                Ok(Progress::Renumbered)
            }
            (State::Reading(read), event) => {
                if let Some(read) = read.handle(event, attempt, env)? {
                    self.state = apply_locally(attempt, read, self.has_read, env)?;
                }
                Ok(Progress::Pending)
            }
            (&mut State::Applying(dot), Event::Applied(applied)) => {
                self.state = self.on_applied(applied, dot, env)?;
                Ok(Progress::Pending)
            }
            (State::Applying(_), event) => apply::wait(&event, attempt, env),
            (State::Replicating(replicate), event) => Ok(replicate.handle(event, attempt, env)),
        }
    }

    fn on_applied(
        &mut self,
        applied: Applied,
        dot: Dot,
        env: &mut ReplicationEnv<'_>,
    ) -> Result<State, Failure> {
        let (attempt, write) = (&self.attempt, &self.attempt.write);
        let level;
        (self.has_read, level) = match apply::result(applied, dot) {
            Ok(written) => {
                return Ok(State::Replicating(Replicate::start(attempt, written, state_of_field, env)));
            }
            Err(Refusal::Behind) if self.has_read != HasRead::Nothing => {
                match may_be_elsewhere(&write.key, env) {
                    true => return Err(not_applied(still_behind(env))),
                    false => (HasRead::AllReplicas, Level::All),
                }
            }
            Err(Refusal::Behind | Refusal::Collected) => (HasRead::Quorum, read_level(write, env)),
            Err(Refusal::Register) => {
                let message = "the key is a CAS register, so it accepts no map edits until about a minute after it is \
                               deleted; use another key";
                return Err(not_applied(
                    Problem::new(Code::BadRequest, message).because(Reason::KeyIsARegister),
                ));
            }
            Err(refusal) => return Err(apply::refused(refusal, &env.node)),
        };
        match CatchUp::if_possible(attempt, level, env) {
            Ok(read) => Ok(State::Reading(read)),
            Err(skipped) => apply_locally(attempt, *skipped, self.has_read, env),
        }
    }
}

impl Operation for MapPut {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        Progress::of_write(self.on_event(event, env), &self.attempt, env)
    }

    fn due(&self) -> Moment {
        self.state.due().min(self.attempt.deadline)
    }

    fn wait(&self) -> Option<(Origin, Wait)> {
        Some((self.attempt.origin, self.state.wait()))
    }
}

fn edit_of(write: &Write) -> &MapEdit {
    write.mutation.as_map_edit().expect("the coordinator starts a `MapPut` only for a map edit")
}

fn apply_locally(
    attempt: &Attempt,
    read: CaughtUp,
    has_read: HasRead,
    env: &mut ReplicationEnv<'_>,
) -> Result<State, Failure> {
    if let Some(problem) = read.skipped.and_then(|cause| cannot_catch_up(&attempt.write, cause, env)) {
        return Err(not_applied(problem));
    }
    let kind = |write: &Write, env: &mut ReplicationEnv<'_>| change_of(write, has_read, env);
    apply::submit(attempt.request, &attempt.write, read.base, kind, env).map(State::Applying)
}

/// The instructions for the local disk.
fn change_of(write: &Write, has_read: HasRead, env: &mut ReplicationEnv<'_>) -> PutKind {
    let (edit, node) = (edit_of(write), &mut env.node);
    let slot = node.slots.of_key(&write.key);
    let (own, time) = (node.id, node.time());
    let stale = slot
        .read_set()
        .iter()
        .filter(|peer| **peer != own && node.peers.needs_report(**peer, node.now.monotonic));
    node.reports.unmeasured.extend(stale);
    PutKind::Map(Box::new(MapWrite {
        target: edit.target.clone(),
        value: edit.value.clone(),
        expires: write.expires(),
        needs_whole_context: edit.is_exact && edit.name().is_some() && has_read != HasRead::AllReplicas,
        expired_by: node.peers.expired_by(&slot, (own, time.if_known())).min(time.now.minus(EXPIRY_GRACE)),
    }))
}

/// How many replicas a coordinator reads before a write. An edit that has read more than a majority may have seen
/// an entry that a majority lacks.
fn read_level(write: &Write, env: &ReplicationEnv<'_>) -> Level {
    let replicas = env.node.slots.of_key(&write.key).quorum_sets().next().map_or(0, <[_]>::len);
    let has_own_read = !write.sloppy && !edit_of(write).is_exact;
    if has_own_read && write.w.of(replicas) > Level::Majority.of(replicas) {
        write.w
    } else {
        Level::Majority
    }
}

/// The error for a write whose coordinator cannot catch up, or `None` if the write can do without that.
fn cannot_catch_up(write: &Write, cause: Problem, env: &ReplicationEnv<'_>) -> Option<Problem> {
    let edit = write.mutation.as_map_edit().filter(|edit| edit.name().is_some())?;
    if edit.is_exact {
        return Some(still_behind(env));
    }
    // A majority edit must remove every committed value of its field.
    let is_majority = |replicas: &[_]| write.w.of(replicas.len()) >= Level::Majority.of(replicas.len());
    (!write.sloppy && env.node.slots.of_key(&write.key).quorum_sets().any(is_majority)).then_some(cause)
}

/// Whether a node other than the key's replicas may have a write that they all lack: a hint holder, or a former or
/// future replica.
fn may_be_elsewhere(key: &[u8], env: &ReplicationEnv<'_>) -> bool {
    let slot = env.node.slots.of_key(key);
    env.node.slots.view.is_changing()
        || env.hint_holders.holders(slot.slot).any(|node| !slot.is_replica(node))
}

/// The error for an edit that has to wait for the writes in its context.
fn still_behind(env: &ReplicationEnv<'_>) -> Problem {
    let message = format!(
        "{} is missing writes that the context covers, and cannot fetch them now; try again later, or read the \
         map again",
        env.node.peers.name(env.node.id)
    );
    Problem::new(Code::Unavailable, message)
}

/// The number of values of the edited field. The only context that an edit returns is the application's own.
fn state_of_field(
    write: &Write,
    record: &Record,
    _: Dot,
    env: &ReplicationEnv<'_>,
) -> (u32, Option<ContextToken>) {
    let (edit, record) = (edit_of(write), record.shown_at(env.node.node_time()));
    let name = edit.name().map(|name| &name[..]);
    let entries = record.siblings().iter().filter(|sibling| record.field_of(sibling) == name);
    let values = BTreeSet::from_iter(entries.flat_map(|sibling| &sibling.value));
    (values.len() as u32, edit.context.clone().filter(|_| edit.is_exact))
}
