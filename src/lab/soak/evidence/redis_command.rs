//! The saved form of a command in the Redis workload.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_check::history::{RegisterAction, RegisterOperation, RegisterResult};
use starling_core::time::Moment;

/// The workload's values are never empty, so an empty string represents an absent key.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RedisCommand {
    at: u64,
    until: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expects: Option<String>,
    /// `None` for a read.
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<String>,
    ending: Ending,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Ending {
    Committed,
    Unknown,
    NotApplied,
    Returned(String),
}

impl RedisCommand {
    pub(super) fn of(operation: &RegisterOperation) -> RedisCommand {
        let text = |value: Option<&Bytes>| value.map(super::text).unwrap_or_default();
        let (expects, writes) = match &operation.action {
            RegisterAction::Read => (None, None),
            RegisterAction::Write { expects, value, .. } => {
                (expects.as_ref().map(|old| text(old.as_ref())), Some(text(value.as_ref())))
            }
        };
        let ending = match &operation.result {
            RegisterResult::Done(_) => Ending::Committed,
            RegisterResult::Unknown => Ending::Unknown,
            RegisterResult::NotApplied => Ending::NotApplied,
            RegisterResult::Shown(values) => Ending::Returned(text(values.first().map(|(value, _)| value))),
        };
        RedisCommand { at: operation.started.0, until: operation.ended.0, expects, writes, ending }
    }

    pub(super) fn into_operation(self) -> RegisterOperation {
        let value = |text: String| (!text.is_empty()).then(|| Bytes::from(text));
        let action = match self.writes {
            None => RegisterAction::Read,
            Some(new) => {
                RegisterAction::Write { expects: self.expects.map(value), value: value(new), expires: None }
            }
        };
        let result = match self.ending {
            Ending::Committed => RegisterResult::Done(0),
            Ending::Unknown => RegisterResult::Unknown,
            Ending::NotApplied => RegisterResult::NotApplied,
            Ending::Returned(text) => RegisterResult::Shown(Vec::from_iter(value(text).zip(Some(0)))),
        };
        RegisterOperation { started: Moment(self.at), ended: Moment(self.until), action, result }
    }
}
