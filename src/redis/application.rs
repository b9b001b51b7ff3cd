//! The state that one application's connections share, and that other applications cannot reach. Each token
//! is one application. Without tokens there is only one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::Authenticator;
use crate::key_counts::KeyCounts;
use crate::script::ScriptCache;

#[derive(Default)]
pub(crate) struct Application {
    pub(crate) scripts: ScriptCache,
    pub(crate) key_counts: KeyCounts,
}

#[derive(Default)]
pub(crate) struct Applications {
    pub(crate) without_token: Arc<Application>,
    by_token: Mutex<HashMap<String, Arc<Application>>>,
}

impl Applications {
    pub(crate) fn of_token(&self, token: &str, look_up: &Authenticator) -> Arc<Application> {
        let mut by_token = self.by_token.lock().unwrap_or_else(PoisonError::into_inner);
        if !by_token.contains_key(token) {
            by_token.retain(|token, _| look_up(token).is_some());
        }
        Arc::clone(by_token.entry(token.to_owned()).or_default())
    }
}
