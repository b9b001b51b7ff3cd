//! Errors as clients see them: a stable code, a message for people, and sometimes a reason for the client library.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::causality::Refusal;

/// An error reported by a node or the client library: a machine-readable code and a message.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Problem {
    /// The kind of error. Match on this rather than on the message.
    pub code: Code,
    /// A human-readable description of what happened and what to do about it.
    pub message: String,
    reason: Option<Box<Reason>>,
}

/// Why a request was refused, where Starling's own code acts on more than the [`Code`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The write would flatten a map.
    KeyIsAMap,
    /// The key is a register, which accepts no such write.
    KeyIsARegister,
    /// The key is a counter, and the write's context cannot replace it.
    KeyIsACounter,
    /// An earlier, different write to the key had the same idempotency key.
    ReusedIdempotencyKey,
    /// Some of the key's replicas are reachable, but too few for the consistency level.
    LevelTooHigh {
        /// Lists the reachable and unreachable replicas.
        replicas: String,
    },
    /// The node has not heard of the node that a ring change adds, or that node may not join.
    CannotJoin,
    /// A transaction or a consistent read is beyond its limits, although each of its keys is within them.
    TooMuchAtOnce,
    /// The cluster's access list has revoked the client's key.
    KeyRevoked,
}

impl Problem {
    /// Creates a problem from a code and a message.
    pub fn new(code: Code, message: impl Into<String>) -> Problem {
        Problem { code, message: message.into(), reason: None }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn because(self, reason: Reason) -> Problem {
        Problem { reason: Some(Box::new(reason)), ..self }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is(&self, reason: &Reason) -> bool {
        self.reason.as_deref() == Some(reason)
    }

    /// Too few replicas are reachable, and a lower consistency level would not help. `replicas` lists them.
    #[doc(hidden)]
    #[must_use]
    pub fn partitioned(replicas: &str) -> Problem {
        let advice = "try again when the network heals or through a node on the other side of the partition";
        Problem::new(Code::Unavailable, format!("{replicas}; {advice}"))
    }

    /// Like [`partitioned`](Problem::partitioned), if some replicas are reachable.
    #[doc(hidden)]
    #[must_use]
    pub fn level_too_high(replicas: String) -> Problem {
        let advice = "try again when the network heals, through a node on the other side of the partition, or at \
                      a lower consistency level";
        Problem::new(Code::Unavailable, format!("{replicas}; {advice}"))
            .because(Reason::LevelTooHigh { replicas })
    }

    /// Withdraws the advice to lower the consistency level, because `what` needs a majority at any level.
    #[doc(hidden)]
    #[must_use]
    pub fn needing_majority(self, what: &str) -> Problem {
        let Some(Reason::LevelTooHigh { replicas }) = self.reason.as_deref() else { return self };
        let problem = Problem::partitioned(replicas);
        Problem::new(self.code, format!("{problem}: {what} needs a majority at any consistency level"))
    }

    /// Qualifies that advice for a write whose coordinator has not read the key.
    #[doc(hidden)]
    #[must_use]
    pub fn unless_a_register(mut self) -> Problem {
        if let Some(Reason::LevelTooHigh { .. }) = self.reason.as_deref() {
            self.message += " (unless the key is a CAS register)";
        }
        self
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        let problem = |code| Problem::new(code, refusal.to_string());
        match refusal {
            Refusal::TooManySiblings(_) | Refusal::TooManyFieldValues(_) => problem(Code::TooManySiblings),
            Refusal::RecordTooLarge(_) | Refusal::TooManyFields(_) | Refusal::MapTooLarge(_) => {
                problem(Code::RecordTooLarge)
            }
            Refusal::ContextTooLong(_) => problem(Code::ContextTooLong),
            Refusal::DiskFull { .. } | Refusal::OutOfInodes(_) => problem(Code::DiskFull),
            Refusal::Overloaded => problem(Code::Overloaded),
            Refusal::Amnesia
            | Refusal::Behind
            | Refusal::Collected
            | Refusal::TooEarly
            | Refusal::OtherState => problem(Code::NotReady),
            Refusal::Lost => problem(Code::RecordLost),
            Refusal::Forgotten | Refusal::TooManyPins => problem(Code::OperationExpired),
            Refusal::Register => problem(Code::BadRequest).because(Reason::KeyIsARegister),
            Refusal::IsAMap => problem(Code::BadRequest).because(Reason::KeyIsAMap),
            Refusal::Counter => problem(Code::BadRequest).because(Reason::KeyIsACounter),
            Refusal::ReusedKey => problem(Code::BadRequest).because(Reason::ReusedIdempotencyKey),
            Refusal::NotAMap | Refusal::NotANumber | Refusal::ExpiringNumber | Refusal::CounterOverflow => {
                problem(Code::BadRequest)
            }
        }
    }
}

/// An error code. The names are stable, and appear in snake case in `--json` output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Code {
    /// Too few replicas are reachable.
    Unavailable,
    /// The deadline passed.
    Timeout,
    /// The node is overloaded. Retry after a short delay.
    Overloaded,
    /// The node is not ready to serve requests, for example because it is starting or stopping.
    NotReady,
    /// The coordinator and a replica disagree about the ring.
    RingChanged,
    /// The key is empty or too long.
    BadKey,
    /// The value is too large.
    ValueTooLarge,
    /// The write would make the key's record too large.
    RecordTooLarge,
    /// The key has too many concurrent values.
    TooManySiblings,
    /// The causal context has too many entries.
    ContextTooLong,
    /// The causal context belongs to a different key.
    ContextOfAnotherKey,
    /// The causal context is corrupt or forged.
    ContextDamaged,
    /// The operation is too old for the node to tell whether an earlier attempt was applied.
    OperationExpired,
    /// The disk is nearly full.
    DiskFull,
    /// The stored record is corrupt.
    RecordLost,
    /// The client's certificate does not permit the request.
    Forbidden,
    /// The request is invalid or unsupported.
    BadRequest,
    /// The connection failed.
    Connection,
}

impl Code {
    /// The code's stable name, such as `not_ready`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Code::Unavailable => "unavailable",
            Code::Timeout => "timeout",
            Code::Overloaded => "overloaded",
            Code::NotReady => "not_ready",
            Code::RingChanged => "ring_changed",
            Code::BadKey => "bad_key",
            Code::ValueTooLarge => "value_too_large",
            Code::RecordTooLarge => "record_too_large",
            Code::TooManySiblings => "too_many_siblings",
            Code::ContextTooLong => "context_too_long",
            Code::ContextOfAnotherKey => "context_of_another_key",
            Code::ContextDamaged => "context_damaged",
            Code::OperationExpired => "operation_expired",
            Code::DiskFull => "disk_full",
            Code::RecordLost => "record_lost",
            Code::Forbidden => "forbidden",
            Code::BadRequest => "bad_request",
            Code::Connection => "connection",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn reasons_survive_the_encoding() {
        let problem = Problem::from(Refusal::IsAMap);
        assert!(codec::decode::<Problem>(&codec::encode(&problem)).unwrap().is(&Reason::KeyIsAMap));
    }

    #[test]
    fn advice_to_lower_the_level_is_withdrawn_once() {
        let problem = Problem::level_too_high("n2 is down".to_owned());
        assert!(problem.message.ends_with("or at a lower consistency level"));
        let problem = problem.needing_majority("a retry");
        assert!(problem.message.starts_with("n2 is down; ") && !problem.message.contains("lower"));
        assert_eq!(problem.clone().needing_majority("a delete"), problem);
    }
}
