//! Shuts out the peers that a ring change removes.
//!
//! Each peer revokes a member's key by itself, once the ring no longer needs that member. This command does the rest: it
//! revokes peers that are outside the ring and what a peer has issued, and reports who has not confirmed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::{Health, MemberView, NodeId, Topology};
use starling_core::access::{AccessList, Grant, KeyId, Kind};
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::VersionedRing;
use starling_core::wire::access::{AccessAnswer, AccessRequest};

use crate::cluster::access::{Access, NOT_ENABLED, is_revoked, kind_name};
use crate::failure::{CommandResult, Failure};
use crate::output::{self, node_names::NodeNames};

/// How long the members may take to notice that one of them has been shut out, or that the ring has removed it.
const DETECTION_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct IssuedArgs {
    /// Keep the clients, tokens and waiting peers that the departing peer has issued
    #[arg(long)]
    keep_issued: bool,
    /// Revoke them instead
    #[arg(long, conflicts_with = "keep_issued")]
    revoke_issued: bool,
}

/// The effect of a ring change on the access list.
pub(super) struct Eviction<'a> {
    access: &'a Access,
    list: AccessList,
    ring: &'a VersionedRing,
    /// The departing nodes, and their names.
    nodes: Vec<NodeId>,
    names: Vec<String>,
    choice: IssuedArgs,
}

impl<'a> Eviction<'a> {
    /// `None` if the cluster has no access list, or if the edits remove no peer that still has access.
    pub(super) fn of(
        access: &'a Access,
        answer: AccessAnswer,
        (topology, ring): (&Topology, &'a VersionedRing),
        edits: &[RingEdit],
        choice: IssuedArgs,
    ) -> Option<Eviction<'a>> {
        let leaving = Vec::from_iter(edits.iter().filter_map(RingEdit::leaving));
        let names = NodeNames::of_members(&topology.members).all(&leaving);
        match answer {
            AccessAnswer::List(list) => Some(Eviction { access, list, ring, nodes: leaving, names, choice })
                .filter(Eviction::is_pending),
            AccessAnswer::Convertible { .. } if !names.is_empty() => {
                eprintln!("note: a removed node keeps its access, because {NOT_ENABLED}");
                None
            }
            _ => None,
        }
    }

    /// All keys that the departing peers have had. That includes unused ones from invitations in their names, unless
    /// another node has taken the name.
    fn keys(&self, list: &AccessList) -> BTreeSet<KeyId> {
        let is_theirs = |grant: &&Grant| match Vec::from_iter(list.nodes_of(grant.id))[..] {
            [] => {
                grant.is_peer()
                    && self.names.contains(&grant.name)
                    && self.nodes.iter().any(|node| !self.ring.is_retired(*node))
            }
            ref nodes => nodes.iter().any(|node| self.nodes.contains(node)),
        };
        list.grants.iter().filter(is_theirs).map(|grant| grant.id).collect()
    }

    fn is_in_ring(&self, list: &AccessList, key: KeyId) -> bool {
        list.nodes_of(key).any(|node| self.ring.concerns(node) || self.ring.handing_over().contains(&node))
    }

    /// The valid clients, tokens and peers outside the ring that stem from the departing peers.
    fn issued<'l>(&self, list: &'l AccessList) -> Vec<&'l Grant> {
        let (mut issuers, mut issued, valid) = (self.keys(list), Vec::new(), list.valid());
        loop {
            let is_next = |grant: &&Grant| {
                grant.issuer.is_some_and(|issuer| issuers.contains(&issuer))
                    && !issuers.contains(&grant.id)
                    && !matches!(grant.kind, Kind::Ca(_))
                    && !self.is_in_ring(list, grant.id)
            };
            let next = Vec::from_iter(list.grants.iter().filter(is_next));
            if next.is_empty() {
                return issued;
            }
            issuers.extend(next.iter().map(|grant| grant.id));
            issued.extend(next.into_iter().filter(|grant| valid.contains_key(&grant.id)));
        }
    }

    fn issued_text(&self, list: &AccessList) -> Option<String> {
        let issued =
            self.issued(list).into_iter().map(|grant| format!("the {} {}", kind_name(grant), grant.name));
        Some(Vec::from_iter(issued).join(", ")).filter(|text| !text.is_empty())
    }

    /// Whether a departing peer still has access.
    fn is_pending(&self) -> bool {
        let valid = self.list.valid();
        self.keys(&self.list).iter().any(|key| valid.contains_key(key))
    }

    /// The lines for the plan.
    pub(super) fn text(&self) -> String {
        let names = self.names.join(", ");
        let fate = match self.choice {
            IssuedArgs { keep_issued: true, .. } => "kept",
            IssuedArgs { revoke_issued: true, .. } => "revoked",
            _ => "choose --keep-issued or --revoke-issued",
        };
        let issued =
            self.issued_text(&self.list).map(|issued| format!("\nissued by {names}: {issued} ({fate})"));
        format!("access ends for: {names}{}", issued.unwrap_or_default())
    }

    /// Either default would be wrong: one causes an outage, and the other leaves access open.
    pub(super) fn check(&self) -> CommandResult {
        match self.issued_text(&self.list).filter(|_| !self.choice.keep_issued && !self.choice.revoke_issued)
        {
            Some(issued) => Err(Failure::Failed(format!(
                "nothing was changed, because {} issued {issued}: add --keep-issued or --revoke-issued",
                self.names.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// Revokes what the ring change will not. `given_up` are members that are removed without a majority. The leader
    /// does that only if it cannot reach them, so they are shut out first.
    pub(super) fn begin(&self, given_up: &[NodeId], changes_ring: bool) -> CommandResult {
        let is_given_up = |key: &KeyId| self.list.nodes_of(*key).any(|node| given_up.contains(&node));
        let mut ids = self.keys(&self.list);
        ids.retain(|key| !self.is_in_ring(&self.list, *key) || is_given_up(key));
        ids.extend(
            self.issued(&self.list).iter().filter(|_| self.choice.revoke_issued).map(|grant| grant.id),
        );
        ids.retain(|id| self.list.valid().contains_key(id));
        let own = self.access.own_peer();
        let is_own = |id: &KeyId| {
            own.as_ref().zip(self.list.grant(*id)).is_some_and(|(own, grant)| {
                grant.name == own.as_str() && self.list.nodes_of(*id).next().is_some()
            })
        };
        if changes_ring && ids.iter().any(is_own) {
            return Err(Failure::failed(
                "nothing was changed, because this machine would lose its access first: run this on a peer that stays",
            ));
        }
        if !ids.is_empty() {
            self.access.list_after(AccessRequest::Revoke {
                ids: Vec::from_iter(ids),
                members: !given_up.is_empty(),
            })?;
        }
        let is_noticed = || {
            let topology = own.as_ref().and_then(|own| block_on(self.access.client.topology_of(own)).ok());
            let is_up = |member: &MemberView| {
                member.reachable || !matches!(member.health, Health::Down | Health::Stopped)
            };
            !topology
                .iter()
                .flat_map(|topology| &topology.members)
                .any(|member| given_up.contains(&member.entry.id) && is_up(member))
        };
        if self.keys(&self.list).iter().any(is_given_up) {
            wait_until(is_noticed);
        }
        Ok(())
    }

    /// Reports the result of `changed`, the ring change. If it has shut out this very machine, nothing more can be asked.
    pub(super) fn finish(&self, changed: CommandResult) -> CommandResult {
        let names = self.names.join(", ");
        match changed.and_then(|()| self.confirm()) {
            Err(Failure::Failed(message)) if is_revoked(&message) => output::line(
                "this machine no longer has access; run `starling status` on another peer to see when the removal is complete",
            ),
            outcome => outcome?,
        }
        eprintln!(
            "{names} can no longer read or write. But a former peer keeps its copy of the data, and the key of the CA, with \
             which it can pose as a peer to clients. `starling access rotate-ca` ends that; clients then need the new ca.pem"
        );
        Ok(())
    }

    /// A departing peer may have issued more since the plan, also a key in its own name.
    fn confirm(&self) -> CommandResult {
        let valid_keys =
            |list: &AccessList| Vec::from_iter(&self.keys(list) & &list.valid().into_keys().collect());
        let has_run =
            |list: &AccessList| valid_keys(list).iter().any(|key| list.nodes_of(*key).next().is_some());
        wait_until(|| !self.access.list().is_ok_and(|list| has_run(&list)));
        let list = self.access.list()?;
        let mut late = valid_keys(&list);
        late.extend(self.issued(&list).iter().filter(|_| self.choice.revoke_issued).map(|grant| grant.id));
        if !late.is_empty() {
            self.access.revoke(late)?;
        }
        if let Some(issued) =
            self.issued_text(&self.access.wait_for_confirmations()?).filter(|_| !self.choice.keep_issued)
        {
            eprintln!(
                "warning: {issued} was issued during the change, and is still valid; see `starling access revoke`"
            );
        }
        Ok(())
    }
}

fn wait_until(is_done: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_done() && began.elapsed() < DETECTION_MAX {
        std::thread::sleep(Duration::from_millis(100));
    }
}
