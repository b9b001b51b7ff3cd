//! Reports which version of Starling each node runs. Requires protocol version 2.
//!
//! ```text
//! either node ──Program──────▶ the other    after the hello
//! client      ──Programs─────▶ node
//! client      ◀──Programs───── node         its own version and those its peers reported
//! ```

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The binary that the sender runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseInfo {
    /// For example `0.1.0 (0a1b2c3d4e)`.
    #[serde(default)]
    pub version: String,
}

/// The versions of a node and its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Releases {
    /// Omits nodes whose version the sender does not know.
    #[serde(default)]
    pub nodes: Vec<NodeRelease>,
}

/// The binary that one node runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRelease {
    pub node: NodeId,
    #[serde(rename = "program")]
    pub release_info: ReleaseInfo,
}
