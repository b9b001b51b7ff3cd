//! Information about the members that the process keeps outside the protocol.

use std::net::SocketAddr;
use std::sync::Arc;

use starling_core::access::Snapshot;
use starling_core::ring::entry::{Phase, Stage};
use starling_core::time::Moment;
use starling_core::wire::client::MemberView;
use starling_protocol::access::AccessEnv;

use super::Driver;

/// How many members a peer remembers as its seeds.
const SEED_MEMBERS_MAX: usize = 16;

impl Driver {
    pub(crate) fn access_env(&self, is_ready: bool) -> Option<AccessEnv> {
        let state = self.lock_unless_poisoned()?;
        Some(AccessEnv::of(&state.node, self.clock.now(), is_ready))
    }

    pub(crate) fn set_access_list(&self, list: Arc<Snapshot>) {
        self.lock().node.set_access_list(list);
    }

    pub(crate) fn now(&self) -> Moment {
        self.clock.now().monotonic
    }

    /// Fails unless this node has a link to every member that is not down, and those are at least half of the ring.
    pub(crate) fn check_linked_to_members(&self) -> Result<(), String> {
        let (state, not_ready) = (self.lock(), "this node has not joined its cluster yet");
        let (members, own) = (state.node.ring().ok_or(not_ready)?.members(), state.node.id());
        let unlinked =
            Vec::from_iter(members.ids().filter(|node| *node != own && self.peers.link_to(*node).is_none()));
        match unlinked.iter().find(|node| !state.node.membership().is_gone(**node)) {
            Some(node) => Err(format!(
                "this node has no link to {}, which is not known to be down; try again",
                state.name_of(*node)
            )),
            None if 2 * unlinked.len() > members.as_slice().len() => {
                Err("most members are down: start them first".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Notes when members go down and come back.
    pub(crate) fn track_down_members(&self) {
        let Some(mut guard) = self.lock_unless_poisoned() else { return };
        let (state, now) = (&mut *guard, self.clock.now().monotonic);
        let members = state.node.ring().into_iter().flat_map(|ring| ring.members().ids());
        let down = members.filter(|node| *node != state.node.id() && state.node.membership().is_gone(*node));
        state.down_since = down.map(|node| (node, *state.down_since.get(&node).unwrap_or(&now))).collect();
    }

    /// Drops the peers that were shut out before they joined the ring. Only a ring change retires a node, so gossip still
    /// has them.
    pub(super) fn drop_evicted(&self, members: &mut Vec<MemberView>) {
        let is_outside = |member: &MemberView| member.entry.phase < Phase::FOUNDED;
        if let Some(current) =
            self.access().filter(|_| members.iter().any(is_outside)).and_then(|access| access.shared.list())
        {
            let evicted = current.list.evicted_nodes();
            members.retain(|member| !is_outside(member) || !evicted.contains(&member.entry.id));
        }
    }

    /// The addresses of some other members, and this node's own. `None` while it has no cluster.
    pub(crate) fn member_addresses(&self) -> Option<(Vec<SocketAddr>, Vec<SocketAddr>)> {
        let state = self.lock_unless_poisoned()?;
        let (own, mut members) = (state.node.membership().own(), state.node.membership().members());
        state.node.cluster()?;
        self.drop_evicted(&mut members);
        members.retain(|member| member.entry.id != own.id && member.entry.phase < Phase::RETIRED);
        members.sort_by_key(|member| member.entry.phase.stage != Stage::Active);
        let others = members.into_iter().take(SEED_MEMBERS_MAX).flat_map(|member| member.entry.addresses);
        Some((others.collect(), own.addresses.clone()))
    }
}
