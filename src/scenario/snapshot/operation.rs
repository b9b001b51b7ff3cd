//! A client's operation, as the page's timeline shows it.

use serde::Serialize;
use starling_core::causality::VersionVector;

use super::dots::{DotNames, ShownDot};

/// One operation, including its retries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Operation {
    pub client: String,
    /// The node that the client chose, if it chose one.
    pub via: Option<String>,
    pub key: Option<String>,
    /// The request, such as `put apple`.
    pub request: String,
    pub started_us: u64,
    /// `None` while the operation is in flight.
    pub ending: Option<OperationEnding>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OperationEnding {
    pub at_us: u64,
    pub verdict: Verdict,
    /// The response, in words.
    pub response: String,
    /// The context that the client holds for the key from now on.
    #[serde(skip)]
    pub context: VersionVector,
}

/// The three outcomes of a Jepsen history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Ok,
    /// It had no effect.
    Failed,
    /// It may or may not take effect.
    Unknown,
}

/// An operation with its client's context in readable form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ShownOperation {
    #[serde(flatten)]
    pub operation: Operation,
    context: Vec<ShownDot>,
}

impl ShownOperation {
    #[must_use]
    pub fn of(operation: Operation, names: &DotNames) -> ShownOperation {
        let context = operation.ending.as_ref().map(|ending| names.vector(&ending.context));
        ShownOperation { operation, context: context.unwrap_or_default() }
    }

    /// The dots of the context, with the key's name.
    pub(super) fn dots(&mut self) -> impl Iterator<Item = (&str, &mut ShownDot)> {
        let key = self.operation.key.as_deref().unwrap_or_default();
        self.context.iter_mut().map(move |dot| (key, dot))
    }
}
