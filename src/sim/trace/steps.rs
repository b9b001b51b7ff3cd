//! Formats the steps of transactions, their responses, and the locks that they leave.

use starling_core::causality::{Basis, Dot, Lock, LockId, LockRole, Staged, Step};
use starling_core::wire::transaction::{HeldKeys, Hold, Stepped};

use super::{show_key, show_values};

/// The last digits of a lock's ballot, enough to tell locks apart.
fn name(dot: Dot) -> String {
    format!("L{:04x}", (dot.at.0 ^ dot.at.0 >> 16 ^ dot.actor.0) & 0xffff)
}

fn show_ids(locks: &[LockId]) -> String {
    Vec::from_iter(locks.iter().map(|lock| format!("{} {}", show_key(&lock.key), name(lock.dot)))).join(", ")
}

fn show_staged(staged: Option<&Staged>) -> String {
    match staged.map(|staged| &staged.value) {
        None => String::new(),
        Some(None) => ", to delete it".to_owned(),
        Some(Some(value)) => format!(", to write {}", show_key(value)),
    }
}

pub(super) fn show_step(key: &[u8], step: &Step) -> String {
    let (key, write, others) = (show_key(key), show_staged(step.write()), show_ids(step.other_locks()));
    match step {
        Step::Lock { primary, basis, waits, .. } => {
            let role =
                if primary.is_some() { format!("for the primary {others}") } else { "as primary".to_owned() };
            let basis = match basis {
                Basis::Revision(_) => " if unchanged",
                Basis::Current => " and read it",
                Basis::Unread => "",
            };
            format!("lock {key} {role}{basis}{write}{}", if *waits { ", waiting" } else { "" })
        }
        Step::Commit { dot, .. } => format!("commit {key} {}{write}, secondaries [{others}]", name(*dot)),
        Step::Release { dot, apply } => {
            format!("{} {key} {}", if *apply { "apply" } else { "discard" }, name(*dot))
        }
    }
}

pub(super) fn show_stepped(stepped: &Stepped) -> String {
    match stepped {
        Stepped::Locked { dot, found } => {
            let found =
                found.as_ref().map(|found| format!(" on {}", show_values(&found.values, found.deleted)));
            format!("locked as {}{}", name(*dot), found.unwrap_or_default())
        }
        Stepped::Committed { has_decision: true } => "committed, with a decision".to_owned(),
        Stepped::Committed { .. } => "committed".to_owned(),
        Stepped::Released { decision: Some(_) } => "kept, because the transaction has committed".to_owned(),
        Stepped::Released { .. } => "released".to_owned(),
        Stepped::Refused => "refused".to_owned(),
    }
}

pub(super) fn show_lock(lock: &Lock) -> String {
    let name = name(lock.dot);
    match &lock.role {
        LockRole::Primary => format!("primary lock {name}"),
        LockRole::Secondary { primary, staged } => {
            format!(
                "lock {name} for {}{}",
                show_ids(std::slice::from_ref(primary)),
                show_staged(staged.as_ref())
            )
        }
        LockRole::Decision { secondaries } => format!("decision {name} for [{}]", show_ids(secondaries)),
    }
}

pub(super) fn show_hold(Hold { id, keys, duration, .. }: &Hold) -> String {
    let keys = match keys {
        _ if duration.is_zero() => return format!("end hold #{:03x}", id & 0xfff),
        HeldKeys::Keys(keys) => Vec::from_iter(keys.iter().map(|key| show_key(key))).join(", "),
        HeldKeys::Range(range) => format!("the keys from {}", show_key(&range.from)),
    };
    format!("hold #{:03x} on {keys} for {duration:?}", id & 0xfff)
}
