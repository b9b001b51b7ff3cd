//! Explains to operators why bootstrap has not completed. Nothing here affects the protocol.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::ring::entry::Entry;
use starling_core::time::Moment;
use starling_core::wire::gossip::GOSSIP_LOAD_MAX;

use super::bootstrap::{Bootstrap, BootstrapAction};
use super::bootstrap_messages as messages;

/// How many periods an obstacle must persist before it is reported. This allows time for two connection
/// attempts.
const REPORT_AFTER_PERIODS: u32 = 12;

/// The maximum number of disconnected pairs listed in one message.
const REPORTED_PAIRS_MAX: usize = 3;

/// The candidates that another candidate says it has heard from.
#[derive(Clone, Debug, Default)]
pub(super) struct HeardCandidates {
    ids: BTreeSet<NodeId>,
    /// The unused space in the message. If a candidate's entry would have fitted but is not in the message,
    /// the sender has not heard from that candidate.
    free_bytes: usize,
}

impl HeardCandidates {
    /// Reads the set from the entries of a candidate's message.
    pub(super) fn from_entries<'a>(entries: impl Iterator<Item = &'a Entry>) -> HeardCandidates {
        let mut heard = HeardCandidates { ids: BTreeSet::new(), free_bytes: GOSSIP_LOAD_MAX };
        for entry in entries {
            heard.ids.insert(entry.id);
            heard.free_bytes = heard.free_bytes.saturating_sub(codec::encode(entry).len());
        }
        heard
    }
}

/// The obstacles to bootstrap that this node has noticed.
#[derive(Clone, Debug, Default)]
pub(super) struct BootstrapDiagnosis {
    /// Pairs of candidates that cannot reach each other although both reach a third candidate, each with the
    /// time when this was first noticed.
    disconnected_pairs: BTreeMap<(NodeId, NodeId), Moment>,
    /// The reason why the node is waiting, and since when.
    waits: Option<(String, Moment)>,
    /// The last reason that was logged.
    reported: String,
}

impl Bootstrap {
    /// Updates the obstacles and warns about a prolonged wait, once per reason. Runs once per period.
    pub(super) fn diagnose(&mut self, now: Moment, actions: &mut Vec<BootstrapAction>) {
        if self.excluded_by.is_some() {
            // The operator has already been warned that the cluster was created without this node, and
            // waiting will not change that.
            return;
        }
        let before = std::mem::take(&mut self.diagnosis.disconnected_pairs);
        let since = |pair| (pair, before.get(&pair).copied().unwrap_or(now));
        self.diagnosis.disconnected_pairs =
            self.find_disconnected_pairs(now).into_iter().map(since).collect();
        let waits = self.waiting_for(now);
        match &self.diagnosis.waits {
            Some((same, since)) if *same == waits => {
                if self.has_lasted(now, *since) && self.diagnosis.reported != waits {
                    actions.push(BootstrapAction::Warn(format!("not serving yet: {waits}")));
                    self.diagnosis.reported = waits;
                }
            }
            _ => self.diagnosis.waits = Some((waits, now)),
        }
    }

    fn has_lasted(&self, now: Moment, since: Moment) -> bool {
        now.since(since) >= self.period * REPORT_AFTER_PERIODS
    }

    /// The pairs of candidates in which one has not heard from the other. This node counts as a candidate
    /// too.
    fn find_disconnected_pairs(&self, now: Moment) -> BTreeSet<(NodeId, NodeId)> {
        let fresh: BTreeMap<NodeId, &HeardCandidates> = self
            .recent_candidates(now)
            .map(|candidate| (candidate.entry.id, &candidate.heard_candidates))
            .collect();
        let mut all: BTreeSet<NodeId> = fresh.values().flat_map(|heard| heard.ids.iter().copied()).collect();
        all.extend(fresh.keys().copied().chain([self.own.id]));
        let size = |id: &NodeId| self.entry(*id).map_or(0, |entry| codec::encode(entry).len());
        let largest = all.iter().map(size).max().unwrap_or_default();
        let own = HeardCandidates {
            ids: fresh.keys().copied().chain([self.own.id]).collect(),
            free_bytes: usize::MAX,
        };
        let mut disconnected_pairs = BTreeSet::new();
        for (id, heard) in
            fresh.into_iter().chain([(self.own.id, &own)]).filter(|(_, h)| h.free_bytes >= largest)
        {
            disconnected_pairs
                .extend(all.difference(&heard.ids).map(|other| (id.min(*other), id.max(*other))));
        }
        disconnected_pairs
    }

    /// The problem that keeps the current candidates from bootstrapping, and how to fix it.
    fn obstacle(&self, now: Moment) -> Option<String> {
        let size = usize::from(self.found?);
        if self.excluded_by.is_some() {
            return None;
        }
        if let Some(trouble) = messages::duplicate_name(self.eligible(now).into_values().take(size)) {
            return Some(trouble);
        }
        let entry = |id: NodeId| if id == self.own.id { Some(&self.own) } else { self.entry(id) };
        let lasted =
            self.diagnosis.disconnected_pairs.iter().filter(|(_, since)| self.has_lasted(now, **since));
        let pairs: Vec<_> = lasted.filter_map(|((a, b), _)| Some((entry(*a)?, entry(*b)?))).collect();
        (!pairs.is_empty())
            .then(|| messages::disconnected(&pairs[..pairs.len().min(REPORTED_PAIRS_MAX)], pairs.len()))
    }

    /// Explains to the operator why bootstrap has not finished.
    pub(super) fn waiting_for(&self, now: Moment) -> String {
        let missing = self.missing(now);
        match self.obstacle(now) {
            Some(obstacle) => format!("{missing}; {obstacle}"),
            None => missing,
        }
    }

    fn missing(&self, now: Moment) -> String {
        let name = |id: NodeId| match self.entry(id) {
            _ if id == self.own.id => self.own.name.to_string(),
            Some(entry) => entry.name.to_string(),
            None => id.to_string(),
        };
        match (&self.vote.bound, self.found) {
            (Some(promise), _) if promise.proposer == self.own.id => {
                messages::unconfirmed(&self.unconfirmed(promise).map(name).collect::<Vec<_>>())
            }
            (Some(promise), _) => messages::bound_to(&name(promise.proposer)),
            (None, Some(_)) if let Some(cluster) = self.excluded_by => messages::excluded(cluster),
            (None, None) => messages::no_cluster(&self.seeds),
            (None, Some(size)) => {
                let mut here: Vec<String> =
                    self.eligible(now).values().map(|entry| entry.name.to_string()).collect();
                here.sort();
                messages::gathering(&here, size)
            }
        }
    }
}
