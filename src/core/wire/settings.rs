//! Reports a node's current settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSettings {
    /// The effective values of the settings that normally match across nodes, by name. Tokens are replaced
    /// by fingerprints.
    pub values: BTreeMap<String, String>,
    /// Settings that changed in the configuration file but need a restart to take effect.
    pub pending_restart: Vec<String>,
    /// Errors that prevented changed files from being reloaded.
    pub reload_errors: Vec<String>,
    pub http_urls: Vec<String>,
}
