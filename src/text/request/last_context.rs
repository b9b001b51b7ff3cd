//! Resolves `context=last` at the prompts.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::causality::ContextToken;

use super::{LAST_CONTEXT, Operation};

/// How many contexts are remembered for `context=last`.
const SHOWN_CONTEXTS_MAX: usize = 1_000;

/// The most recently printed contexts, newest first, for `context=last`.
#[derive(Debug, Default)]
pub struct ShownContexts(VecDeque<(Bytes, ContextToken)>);

impl ShownContexts {
    /// Remembers the context of a result that is about to be shown.
    pub fn remember(&mut self, key: &Bytes, context: Option<ContextToken>) {
        if let Some(context) = context {
            self.0.truncate(SHOWN_CONTEXTS_MAX - 1);
            self.0.push_front((key.clone(), context));
        }
    }

    /// Resolves `context=last`. Fails if no context has been printed for the key.
    pub fn fill_in(&self, mut operation: Operation) -> Result<Operation, String> {
        if std::mem::take(&mut operation.options.last_context) {
            let shown = self.0.iter().find(|(key, _)| *key == operation.key);
            let (_, context) = shown.ok_or_else(|| {
                let key = crate::shown(&operation.key, false);
                format!(
                    "context={LAST_CONTEXT} is not available: no context has been printed for {key} yet; \
                     get the key first"
                )
            })?;
            operation.options.context = Some(context.clone());
        }
        Ok(operation)
    }
}
