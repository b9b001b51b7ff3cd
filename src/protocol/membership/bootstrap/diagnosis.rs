//! Explains to operators why bootstrap has not completed. Nothing here affects the protocol.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::time::Moment;

use super::agreement::{Bootstrap, HeardCandidates};
use crate::membership::messages;

/// How many periods an obstacle must persist before it is reported. This allows time for two connection
/// attempts.
const REPORT_AFTER_PERIODS: u32 = 12;

/// The maximum number of disconnected pairs listed in one message.
const REPORTED_PAIRS_MAX: usize = 3;

/// The obstacles to bootstrap that this node has noticed.
#[derive(Clone, Debug, Default)]
pub(super) struct Diagnosis {
    /// Pairs of candidates that cannot reach each other although both reach a third candidate, each with the
    /// time when this was first noticed.
    disconnected_pairs: BTreeMap<(NodeId, NodeId), Moment>,
    /// The reason why the node is waiting, and since when.
    waits: Option<(String, Moment)>,
    /// The last reason that was logged.
    reported: String,
}

impl Diagnosis {
    /// Updates the obstacles and returns a warning about a prolonged wait, once per reason. Runs once per period.
    pub(super) fn update(&mut self, bootstrap: &Bootstrap, now: Moment) -> Option<String> {
        if bootstrap.excluded_by.is_some() {
            // The operator has already been warned that the cluster was created without this node, and
            // waiting will not change that.
            return None;
        }
        let before = std::mem::take(&mut self.disconnected_pairs);
        let since = |pair| (pair, before.get(&pair).copied().unwrap_or(now));
        self.disconnected_pairs = find_disconnected_pairs(bootstrap, now).into_iter().map(since).collect();
        let waits = self.waiting_for(bootstrap, now);
        match &self.waits {
            Some((same, since)) if *same == waits => {
                if has_lasted(bootstrap, now, *since) && self.reported != waits {
                    self.reported = waits;
                    return Some(format!("not serving yet: {}", self.reported));
                }
            }
            _ => self.waits = Some((waits, now)),
        }
        None
    }

    /// The problem that keeps the current candidates from bootstrapping, and how to fix it.
    fn obstacle(&self, bootstrap: &Bootstrap, now: Moment) -> Option<String> {
        let size = usize::from(bootstrap.found?);
        if bootstrap.excluded_by.is_some() {
            return None;
        }
        if let Some(trouble) = messages::duplicate_name(bootstrap.eligible(now).into_values().take(size)) {
            return Some(trouble);
        }
        let entry =
            |id: NodeId| if id == bootstrap.own.id { Some(&bootstrap.own) } else { bootstrap.entry(id) };
        let lasted = self.disconnected_pairs.iter().filter(|(_, since)| has_lasted(bootstrap, now, **since));
        let pairs: Vec<_> = lasted.filter_map(|((a, b), _)| Some((entry(*a)?, entry(*b)?))).collect();
        (!pairs.is_empty())
            .then(|| messages::disconnected(&pairs[..pairs.len().min(REPORTED_PAIRS_MAX)], pairs.len()))
    }

    /// Explains to the operator why bootstrap has not finished.
    pub(super) fn waiting_for(&self, bootstrap: &Bootstrap, now: Moment) -> String {
        let missing = missing(bootstrap, now);
        match self.obstacle(bootstrap, now) {
            Some(obstacle) => format!("{missing}; {obstacle}"),
            None => missing,
        }
    }
}

fn has_lasted(bootstrap: &Bootstrap, now: Moment, since: Moment) -> bool {
    now.since(since) >= bootstrap.period * REPORT_AFTER_PERIODS
}

/// The pairs of candidates in which one has not heard from the other. This node counts as a candidate
/// too.
fn find_disconnected_pairs(bootstrap: &Bootstrap, now: Moment) -> BTreeSet<(NodeId, NodeId)> {
    let fresh: BTreeMap<NodeId, &HeardCandidates> = bootstrap
        .recent_candidates(now)
        .map(|candidate| (candidate.entry.id, &candidate.heard_candidates))
        .collect();
    let mut all: BTreeSet<NodeId> = fresh.values().flat_map(|heard| heard.ids.iter().copied()).collect();
    all.extend(fresh.keys().copied().chain([bootstrap.own.id]));
    let size = |id: &NodeId| bootstrap.entry(*id).map_or(0, |entry| codec::encode(entry).len());
    let largest = all.iter().map(size).max().unwrap_or_default();
    let own = HeardCandidates {
        ids: fresh.keys().copied().chain([bootstrap.own.id]).collect(),
        free_bytes: usize::MAX,
    };
    let mut disconnected_pairs = BTreeSet::new();
    for (id, heard) in
        fresh.into_iter().chain([(bootstrap.own.id, &own)]).filter(|(_, h)| h.free_bytes >= largest)
    {
        disconnected_pairs.extend(all.difference(&heard.ids).map(|other| (id.min(*other), id.max(*other))));
    }
    disconnected_pairs
}

fn missing(bootstrap: &Bootstrap, now: Moment) -> String {
    let name = |id: NodeId| match bootstrap.entry(id) {
        _ if id == bootstrap.own.id => bootstrap.own.name.to_string(),
        Some(entry) => entry.name.to_string(),
        None => id.to_string(),
    };
    match (&bootstrap.vote.bound, bootstrap.found) {
        (Some(promise), _) if promise.proposer == bootstrap.own.id => {
            messages::unconfirmed(&bootstrap.unconfirmed(promise).map(name).collect::<Vec<_>>())
        }
        (Some(promise), _) => messages::bound_to(&name(promise.proposer)),
        (None, Some(_)) if let Some(cluster) = bootstrap.excluded_by => messages::excluded(cluster),
        (None, None) => messages::no_cluster(&bootstrap.seeds),
        (None, Some(size)) => {
            let mut here: Vec<String> =
                bootstrap.eligible(now).values().map(|entry| entry.name.to_string()).collect();
            here.sort();
            messages::gathering(&here, size)
        }
    }
}
