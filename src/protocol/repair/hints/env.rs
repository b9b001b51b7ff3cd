//! The environment in which hinted handoff runs.

use starling_core::config::HintConfig;

use super::holders::HintHolders;
use super::store::HintStore;
use crate::local_node::LocalNode;
use crate::repair::budget::RepairBudget;

/// The node state that hinted handoff borrows while handling one input.
pub struct HintsEnv<'a> {
    /// The node's identity, time, slots, peers, disk and outputs.
    pub node: LocalNode<'a>,
    /// Size limits and replay rate for hints.
    pub config: &'a HintConfig,
    /// Limits the rate of replay and scanning.
    pub repair_budget: &'a mut RepairBudget,
    /// The hints that this node holds for other nodes.
    pub store: &'a mut HintStore,
    /// The nodes that may hold hints for this node's slots.
    pub holders: &'a mut HintHolders,
}
