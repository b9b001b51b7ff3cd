//! Shows a transaction's lock in the output of `explain`.

use serde::Serialize;
use starling_core::causality::{Lock, LockId, LockRole};
use starling_text::{self as text, Text};

/// A key that the client may not see is `null`.
#[derive(Serialize)]
pub(super) struct LockJson {
    dot: String,
    #[serde(flatten)]
    role: RoleJson,
}

#[derive(Serialize)]
#[serde(tag = "role", rename_all = "snake_case")]
enum RoleJson {
    Primary,
    Secondary { primary: Option<Text> },
    Decision { secondaries: Vec<Option<Text>> },
}

pub(super) fn json(lock: &Lock, base64: bool) -> LockJson {
    let key = |other: &LockId| (!other.key.is_empty()).then(|| Text::of(&other.key, base64));
    let role = match &lock.role {
        LockRole::Primary => RoleJson::Primary,
        LockRole::Secondary { primary, .. } => RoleJson::Secondary { primary: key(primary) },
        LockRole::Decision { secondaries } => {
            RoleJson::Decision { secondaries: secondaries.iter().map(key).collect() }
        }
    };
    LockJson { dot: lock.dot.to_string(), role }
}

pub(super) fn phrase(lock: &Lock, base64: bool) -> String {
    match &lock.role {
        LockRole::Primary => "locked as the primary of a transaction".to_owned(),
        LockRole::Secondary { primary, .. } if primary.key.is_empty() => {
            "locked by a transaction whose primary you may not see".to_owned()
        }
        LockRole::Secondary { primary, .. } => {
            format!("locked by a transaction whose primary is {}", text::shown(&primary.key, base64))
        }
        LockRole::Decision { secondaries } => {
            format!(
                "the primary of a committed transaction with {}",
                text::counted(secondaries.len(), "other write")
            )
        }
    }
}
