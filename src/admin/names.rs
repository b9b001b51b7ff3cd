//! Maps node IDs to names for display.

use std::collections::BTreeMap;

use starling_core::id::NodeId;
use starling_core::wire::client::MemberView;

/// Node names by ID. A node whose name is unknown is shown by its ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNames(BTreeMap<NodeId, String>);

impl NodeNames {
    pub fn of_members(members: &[MemberView]) -> NodeNames {
        members.iter().map(|member| (member.entry.id, member.entry.name.as_str().to_owned())).collect()
    }

    /// Whether the node's name is known.
    pub fn knows(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// The name of a node, or its id.
    pub fn of(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The names of several nodes, sorted so that equal results print identically.
    pub fn all(&self, nodes: &[NodeId]) -> Vec<String> {
        let mut names: Vec<_> = nodes.iter().map(|node| self.of(*node)).collect();
        names.sort();
        names
    }
}

/// A sort key that puts n2 before n10, by comparing trailing digits as a number.
pub fn natural_order(name: &str) -> (String, u64, String) {
    let text = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (text.to_owned(), name[text.len()..].parse().unwrap_or(0), name.to_owned())
}

impl FromIterator<(NodeId, String)> for NodeNames {
    fn from_iter<I: IntoIterator<Item = (NodeId, String)>>(pairs: I) -> NodeNames {
        NodeNames(pairs.into_iter().collect())
    }
}
