//! Generates small random single-key histories, and mutants of them.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling::check::history::{Action, Basis, Ending, History, Operation, Seen, WriteId};
use starling::protocol::causality::Dot;
use starling::protocol::id::Actor;
use starling::protocol::rng::Rng;
use starling::protocol::time::{Moment, Timestamp};
use starling::protocol::wire::client::Level;

/// The kind of history to generate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HistoryKind {
    /// The writes form a chain and every read is atomic.
    Chain,
    /// Blind writes, several writers, plain and atomic reads.
    Siblings,
}

type Set = BTreeSet<WriteId>;

/// A write of the history that is being generated.
struct GeneratedWrite {
    id: WriteId,
    deletes: bool,
    /// The write itself and all writes that it supersedes.
    past: Set,
}

/// The operation that a client has in progress.
enum ClientState {
    Idle,
    Write { index: usize, write: usize },
    Read { index: usize, past: Set },
}

/// Generates a legal history of at most `operations` operations, in time order.
///
/// Each read draws a random past from the writes that have started, adds the writes that it must contain, and
/// returns the visible values. In a chain, all clients share one register, which each write changes at a
/// single instant.
pub(crate) fn generate_legal(kind: HistoryKind, operations: usize, rng: &mut Rng) -> History {
    let clients = rng.between(2, 4) as usize;
    let (writes_per_mille, unknown_per_mille) = (rng.between(200, 600) as u32, rng.between(0, 600) as u32);
    let mut history = History { replicas: 3, retries_are_exact: true, ..History::default() };
    let mut writes: Vec<GeneratedWrite> = Vec::new();
    let mut client_states: Vec<ClientState> = (0..clients).map(|_| ClientState::Idle).collect();
    // The last result of each client, and the past that its context covers.
    let mut client_results: Vec<(Set, Set)> = vec![Default::default(); clients];
    // The writes that a read starting now must include, and the writes that it may include.
    let (mut must_include, mut may_include) = (Set::new(), Set::new());
    // Writes that no read may include yet. In a chain they have not changed the register.
    let mut pending: Vec<usize> = Vec::new();
    let mut now = 0;
    while history.operations.len() < operations
        || client_states.iter().any(|state| !matches!(state, ClientState::Idle))
    {
        now += 1;
        assert!(now < 10_000, "the history does not terminate");
        if !pending.is_empty() && rng.chance(300) {
            let past = writes[pending.swap_remove(rng.index(pending.len()))].past.clone();
            may_include.extend(past);
        }
        let client = rng.index(clients);
        match std::mem::replace(&mut client_states[client], ClientState::Idle) {
            ClientState::Idle if history.operations.len() == operations => {}
            ClientState::Idle if rng.chance(writes_per_mille) => {
                let newest = writes.last().map(|write| write.id);
                let may_write = kind == HistoryKind::Siblings
                    || newest.is_none_or(|id| client_results[client].1.contains(&id));
                if !may_write {
                    continue;
                }
                let id = WriteId(writes.len() as u64 + 1);
                let is_blind = kind == HistoryKind::Siblings && rng.chance(400);
                let (shown, mut past) =
                    if is_blind { Default::default() } else { client_results[client].clone() };
                past.insert(id);
                let deletes = rng.chance(150);
                writes.push(GeneratedWrite { id, deletes, past });
                pending.push(writes.len() - 1);
                let index = history.operations.len();
                client_states[client] = ClientState::Write { index, write: writes.len() - 1 };
                let action = Action::Write {
                    id,
                    deletes,
                    basis: Basis::Shown(shown),
                    w: Level::Majority,
                    sloppy: false,
                };
                history.operations.push(begin_operation(client, action, now));
            }
            ClientState::Idle => {
                let index = history.operations.len();
                let atomic = kind == HistoryKind::Chain || rng.chance(500);
                history.operations.push(begin_operation(
                    client,
                    Action::Read { r: Level::Majority, atomic },
                    now,
                ));
                client_states[client] = ClientState::Read { index, past: must_include.clone() };
            }
            ClientState::Write { index, write: at } => {
                let operation = &mut history.operations[index];
                operation.ended = Moment(now);
                if rng.chance(unknown_per_mille) {
                    operation.ending = Ending::Unknown;
                    continue;
                }
                pending.retain(|pending| *pending != at);
                may_include.extend(writes[at].past.iter().copied());
                must_include.extend(writes[at].past.iter().copied());
                operation.ending = Ending::Committed(Some(dot(writes[at].id)));
                if kind == HistoryKind::Chain || client_results[client].1.is_subset(&writes[at].past) {
                    let Action::Write { id, deletes, basis: Basis::Shown(shown), .. } = &operation.action
                    else {
                        continue;
                    };
                    let shown = if *deletes { shown.clone() } else { [*id].into() };
                    client_results[client] = (shown, writes[at].past.clone());
                }
            }
            ClientState::Read { index, mut past } => {
                // In a chain the past is everything in the register; otherwise each write that has begun is included
                // at random.
                match kind {
                    HistoryKind::Chain => past.extend(may_include.iter().copied()),
                    HistoryKind::Siblings => {
                        let chosen: Vec<&GeneratedWrite> = writes
                            .iter()
                            .filter(|write| may_include.contains(&write.id) && rng.chance(400))
                            .collect();
                        past.extend(chosen.into_iter().flat_map(|write| write.past.iter().copied()));
                    }
                }
                let shown = visible_values(&writes, &past);
                let operation = &mut history.operations[index];
                let is_atomic = matches!(operation.action, Action::Read { atomic: true, .. });
                operation.ended = Moment(now);
                operation.ending = Ending::Answered(seen(&shown));
                if is_atomic {
                    must_include.extend(past.iter().copied());
                }
                client_results[client] = (shown, past);
            }
        }
    }
    history
}

/// The visible values of a past: those that no other write in it supersedes.
fn visible_values(writes: &[GeneratedWrite], past: &Set) -> Set {
    let in_past = || writes.iter().filter(|write| past.contains(&write.id));
    let is_seen = |id: WriteId| in_past().any(|write| write.id != id && write.past.contains(&id));
    in_past().filter(|write| !write.deletes && !is_seen(write.id)).map(|write| write.id).collect()
}

/// Changes the result of one read, or swaps the results of two. `None` if there is no read, or nothing changed.
pub(crate) fn mutate(history: &History, rng: &mut Rng) -> Option<History> {
    let mut mutant = history.clone();
    let is_read = |at: &usize| history.operations[*at].as_answered().is_some();
    let reads: Vec<usize> = (0..history.operations.len()).filter(is_read).collect();
    let ids: Vec<WriteId> = (0..history.operations.len())
        .filter_map(|at| Some(history.operations[at].as_write(at)?.id))
        .collect();
    let at = *rng.pick(&reads)?;
    let (_, before) = history.operations[at].as_answered()?;
    let mut shown = before.ids();
    match rng.index(4) {
        // Remove a value.
        0 => {
            let dropped = *rng.pick(&shown.iter().copied().collect::<Vec<_>>())?;
            shown.remove(&dropped);
        }
        // Add another value, perhaps an old one.
        1 => {
            shown.insert(*rng.pick(&ids)?);
        }
        // Replace the result by another value.
        2 => shown = [*rng.pick(&ids)?].into(),
        // Swap the results of two reads.
        _ => {
            let other = *rng.pick(&reads)?;
            let ending = mutant.operations[other].ending.clone();
            mutant.operations[other].ending = mutant.operations[at].ending.clone();
            mutant.operations[at].ending = ending;
            return (mutant.operations != history.operations).then_some(mutant);
        }
    }
    let mut showed = seen(&shown);
    // Use the dot under which other operations know the value.
    for (id, dot) in &mut showed.values {
        let known =
            history.operations.iter().find_map(|operation| match (&operation.action, &operation.ending) {
                (Action::Write { id: of, .. }, Ending::Committed(Some(dot))) if of == id => Some(*dot),
                (_, Ending::Answered(seen)) => {
                    seen.values.iter().find(|(of, _)| of == id).map(|(_, dot)| *dot)
                }
                _ => None,
            });
        *dot = known.unwrap_or(*dot);
    }
    mutant.operations[at].ending = Ending::Answered(showed);
    (mutant.operations != history.operations).then_some(mutant)
}

/// Whether every write's context contains only values that its client knew, from a finished read or a
/// finished write of its own.
///
/// A mutation may remove the read through which a client learnt a value. No real client could produce such a
/// history.
pub(crate) fn has_valid_contexts(history: &History) -> bool {
    history.operations.iter().all(|write| {
        let Action::Write { basis: Basis::Shown(shown), .. } = &write.action else { return true };
        shown.iter().all(|id| {
            history.operations.iter().filter(|other| other.ended < write.invoked).any(|other| {
                let is_own = matches!(&other.action, Action::Write { id: own, .. } if own == id);
                let has_read = other.as_answered().is_some_and(|(_, seen)| seen.ids().contains(id));
                other.client == write.client
                    && (has_read || is_own && matches!(other.ending, Ending::Committed(_)))
            })
        })
    })
}

/// The result of a read, with one dot for each value.
pub(crate) fn seen(shown: &Set) -> Seen {
    Seen { values: shown.iter().map(|id| (*id, dot(*id))).collect(), ..Seen::default() }
}

fn dot(id: WriteId) -> Dot {
    Dot { actor: Actor(1), at: Timestamp(id.0) }
}

/// An operation that has not ended yet.
pub(crate) fn begin_operation(client: usize, action: Action, now: u64) -> Operation {
    Operation {
        client: client as u32,
        key: Bytes::from_static(b"k"),
        action,
        invoked: Moment(now),
        ended: Moment::NEVER,
        ending: Ending::Open,
        attempts: 1,
        must_succeed_by: None,
    }
}
