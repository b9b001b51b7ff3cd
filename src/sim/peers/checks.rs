//! The properties that a cluster of peers must have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use starling_core::access::{Grant, KeyId, Kind, Snapshot};
use starling_core::id::NodeId;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::time::Moment;

use super::commands::{Command, Success};
use super::world::{Ended, Peer, World};
use crate::host;

/// The history that the checks need.
#[derive(Default)]
pub(super) struct Checks {
    pub(super) successes: Vec<&'static str>,
    rings: BTreeMap<RingVersion, VersionedRing>,
    /// The hosts that have had a valid token, and no longer have it.
    ended_tokens: BTreeSet<(usize, KeyId)>,
    /// Each host's latest list.
    lists: BTreeMap<usize, Arc<Snapshot>>,
    /// The CAs whose keys each host has had.
    cas: BTreeSet<(usize, String)>,
    /// The commands that have succeeded, and when.
    claims: Vec<(Ended, Moment)>,
}

impl Checks {
    pub(super) fn newest_ring(&self) -> Option<&VersionedRing> {
        self.rings.values().next_back()
    }

    /// Whether a forced removal has begun.
    pub(super) fn has_given_up(&self) -> bool {
        self.rings.values().any(|ring| !ring.given_up().is_empty())
    }

    /// `--data-lost` discards the versions that only the lost members knew.
    pub(super) fn on_forced_removal(&mut self) {
        self.rings.clear();
    }

    /// All nodes adopt the same ring as each version. Describes a new version.
    pub(super) fn on_ring(&mut self, ring: &VersionedRing, peers: &[Peer]) -> Result<Option<String>, String> {
        let names = |nodes: &mut dyn Iterator<Item = NodeId>| {
            let hosts = nodes.filter_map(|node| peers.iter().position(|peer| peer.host.id == Some(node)));
            Vec::from_iter(BTreeSet::from_iter(hosts).into_iter().map(host::name)).join(" ")
        };
        match self.rings.insert(ring.version(), ring.clone()) {
            Some(known) if known != *ring => Err(format!("two rings have version {}", ring.version().0)),
            Some(_) => Ok(None),
            None => Ok(Some(format!(
                "ring {} is {}: [{}], joining [{}], leaving [{}], lost [{}], {:?} replicas, shut out {:?}",
                ring.version().0,
                ring.stage().name(),
                names(&mut ring.members().ids()),
                names(&mut ring.joining()),
                names(&mut ring.leaving()),
                names(&mut ring.lost_members()),
                ring.stated_replicas(),
                ring.shut_out_keys(),
            ))),
        }
    }

    /// No token returns to a list, and none leaves it early. `seconds` is the true time.
    pub(super) fn on_list(&mut self, host: usize, new: &Arc<Snapshot>, seconds: i64) -> Result<(), String> {
        let is_token = |grant: &&Grant| matches!(grant.kind, Kind::Token(_));
        if let Some(old) = self.lists.insert(host, Arc::clone(new)) {
            let ended = old.valid.values().filter(is_token).filter(|token| new.admit(token.id).is_err());
            self.ended_tokens.extend(ended.map(|token| (host, token.id)));
        }
        if let Some(token) = new.valid.keys().find(|id| self.ended_tokens.contains(&(host, **id))) {
            return Err(format!("{} accepts the token {token:?} again", host::name(host)));
        }
        // The clock of a lone member is a majority.
        let trusts_one_clock = self.rings.values().any(|ring| ring.members().as_slice().len() == 1);
        if new.list.horizon() > seconds + 2 && !trusts_one_clock {
            return Err(format!("{} has dropped a token before it expired", host::name(host)));
        }
        let ca_of =
            |grant: &Grant| if let Kind::Ca(ca) = &grant.kind { Some(ca.certificate.clone()) } else { None };
        self.cas.extend(new.list.grants.iter().filter_map(ca_of).map(|ca| (host, ca)));
        Ok(())
    }

    /// The ring has done what a successful command says.
    pub(super) fn on_ended(&mut self, ended: Ended, peers: &[Peer], now: Moment) -> Result<(), String> {
        let Ok(success) = &ended.result else { return Ok(()) };
        let was = |test: &dyn Fn(&VersionedRing) -> bool| self.rings.values().any(test);
        let was_member =
            |host: &usize| was(&|ring| peers[*host].host.id.is_some_and(|id| ring.members().contains(id)));
        let is_removed = |host: &usize| {
            let is_dispensable =
                |ring: &VersionedRing| peers[*host].host.id.is_some_and(|id| ring.is_dispensable(id));
            // A peer's invitation is void if its issuer's removal has overtaken it.
            let is_void = |list: &Arc<Snapshot>| list.admit(peers[*host].key).is_err();
            was(&|ring| is_dispensable(ring) || ring.shut_out_keys().contains(&peers[*host].key))
                || (!was_member(host) && self.lists.values().any(is_void))
        };
        let holds = match (&ended.command, success) {
            (_, Success::NothingToChange) => true,
            (Command::Add(host), _) => was_member(host),
            (Command::Replace([old, new], _), Success::Changed(done)) if done.ring.is_some() => {
                is_removed(old) && was_member(new)
            }
            (Command::Replicas(count), _) => {
                was(&|ring| ring.stated_replicas().is_none_or(|stated| stated == *count))
            }
            (Command::Cancel, _) => was(&|ring| ring.was_called_off_since(RingVersion::FIRST)),
            // A command that has shut out its own machine says only that the ring has committed to the others' removal.
            (command, Success::Changed(done)) if done.ring.is_none() => {
                command.departing().iter().all(|host| {
                    is_removed(host)
                        || was(&|ring| peers[*host].host.id.is_some_and(|id| ring.is_retired(id)))
                })
            }
            (command, _) => command.departing().iter().all(is_removed),
        };
        if !holds {
            return Err(format!("#{} succeeded, but no ring has its effect", ended.number));
        }
        self.successes.push(ended.command.name());
        self.claims.push((ended, now));
        Ok(())
    }
}

/// Why the cluster has not settled: all commands have ended, no ring change is left, and all members are running with one
/// ring and one list, which admits them all and has no expired token.
pub(super) fn unsettled(world: &World) -> Option<String> {
    let Some(ring) = world.checks.newest_ring() else { return Some("there is no ring".to_owned()) };
    let members = world.members();
    let Some(list) = members.first().and_then(|host| world.peers[*host].list.as_ref()) else {
        return Some("no member has an access list".to_owned());
    };
    let obstacle = |index: &usize| {
        let Peer { host, key, list: own, .. } = &world.peers[*index];
        let what = if list.admit(*key).is_err() {
            "has a revoked key"
        } else if host.node().is_none_or(|node| node.why_unready().is_some() || node.ring() != Some(ring)) {
            "does not serve with the newest ring"
        } else if own.as_ref().is_none_or(|own| own.list != list.list) {
            "has another access list"
        } else {
            return None;
        };
        Some(format!("the member {} {what}", host::name(*index)))
    };
    let is_changing = *ring.stage() != RingStage::Stable || !ring.handing_over().is_empty();
    let has_expired = |grant: &Grant| grant.expires().is_some_and(|at| at < world.true_seconds());
    let have_correct_clocks =
        members.iter().filter(|host| world.peers[**host].host.clock.offset_ms() == 0).count();
    let knows_the_time = 2 * have_correct_clocks > members.len();
    let others = [
        (is_changing || ring.lost_members().next().is_some(), "a ring change has not ended"),
        (world.has_commands(), "a command has not ended"),
        (knows_the_time && list.list.grants.iter().any(has_expired), "the list has an expired token"),
    ];
    members
        .iter()
        .find_map(obstacle)
        .or(others.iter().find(|(is, _)| *is).map(|(_, what)| (*what).to_owned()))
}

/// Once the cluster has settled, its list has what the successful commands have said.
pub(super) fn claims_hold(world: &World) -> Result<(), String> {
    let (Checks { claims, cas, .. }, members) = (&world.checks, world.members());
    let list = world.peers[members[0]].list.as_ref().ok_or("a member has no list")?;
    let ca = list.list.ca().map(|ca| ca.certificate.clone()).unwrap_or_default();
    for (Ended { number, host, command, began, result }, _) in claims {
        let has_access = |host: &usize| list.admit(world.peers[*host].key).is_ok();
        let is_broken = match (command, result) {
            (_, Ok(Success::NothingToChange)) => false,
            // An edit that has not spread ends with its peer, and the command has warned of that.
            (Command::RevokeToken(token), Ok(Success::Listed(then))) => {
                list.admit(*token).is_ok() && (members.contains(host) || then.unconfirmed().is_empty())
            }
            // A CA is void if the removal of its issuer has overtaken it.
            (Command::RotateCa, _) if members.contains(host) => {
                let is_complete = |ended: &Ended| match &ended.result {
                    Ok(Success::Changed(done)) => done.ring.is_some(),
                    result => matches!(result, Ok(Success::Listed(_))),
                };
                let earlier = claims.iter().filter(|(other, ended)| ended < began && is_complete(other));
                earlier
                    .flat_map(|(other, _)| other.command.departing())
                    .any(|former| cas.contains(&(*former, ca.clone())))
            }
            _ => command.departing().iter().any(has_access),
        };
        if is_broken {
            return Err(format!("#{number} succeeded, but the access list does not have its effect"));
        }
    }
    Ok(())
}
