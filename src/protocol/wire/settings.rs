//! The settings that a node runs with. Links of version 1 do not carry these messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Asks a node for its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskSettings {}

/// The answer to [`AskSettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSettings {
    /// The settings in force that are usually the same on all nodes, by name. Secrets appear as fingerprints.
    pub values: BTreeMap<String, String>,
    /// The settings that were changed in the file, and take effect at the next start.
    pub pending_restart: Vec<String>,
    /// Why files that have changed are not in force.
    pub reload_errors: Vec<String>,
    /// Where the node serves HTTP/1.1.
    pub http_urls: Vec<String>,
}
