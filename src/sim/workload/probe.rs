//! Probes: clients that exercise specific features alongside the ordinary readers and writers. Each is
//! enabled for some seeds.

use std::collections::BTreeSet;

use starling_check::history::History;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Outcome};

use super::additions::Adder;
use super::atomic_updates::AtomicClient;
use super::direct_reads::DirectReader;
use super::expirations::Expirer;
use super::inserts::Inserter;
use super::listings::Lister;
use super::shared_keys::Sharer;
use super::swaps::Swapper;
use super::watches::Watcher;
use super::{ClientAction, ClusterView, Profile};

/// The fraction of seeds that enable any given probe.
const PER_MILLE: u32 = 150;

/// The probe's own seed, or `None` if this run does not enable the probe. Each kind of probe has its own
/// `stream`, so that it does not affect any other random choices.
pub(super) fn draw(seed: u64, stream: u64) -> Option<u64> {
    let mut rng = Rng::from_number(seed ^ stream);
    rng.chance(PER_MILLE).then(|| rng.bits())
}

/// The probes enabled for a run.
pub(super) fn all(profile: &Profile) -> Vec<Box<dyn Probe>> {
    fn boxed(probe: impl Probe + 'static) -> Box<dyn Probe> {
        Box::new(probe)
    }
    let mut probes = Vec::new();
    probes.extend(profile.lister.map(Lister::new).map(boxed));
    probes.extend(profile.expirer.filter(|_| profile.clocks_agree).map(Expirer::new).map(boxed));
    probes.extend(profile.adder.map(Adder::new).map(boxed));
    probes.extend(profile.swappers.into_iter().flat_map(|seed| Swapper::all(seed, profile.clocks_agree)));
    probes.extend(profile.watcher.map(Watcher::new).map(boxed));
    probes.extend(profile.inserter.map(Inserter::new).map(boxed));
    probes.extend(profile.direct_reader.map(DirectReader::new).map(boxed));
    probes.extend(profile.sharers.into_iter().flat_map(|seed| Sharer::all(seed, profile.clocks_agree)));
    probes.extend(
        profile.atomic_clients.into_iter().flat_map(|seed| AtomicClient::all(seed, profile.clocks_agree)),
    );
    probes
}

/// A client that exercises a specific feature, with one operation in flight at a time.
pub(super) trait Probe: Send {
    /// Sends the next request. Returns the next wake-up time, or `None` if the client has finished.
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment>;

    /// Handles a response. Returns the next wake-up time, or `None` to leave the timer unchanged.
    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment>;

    /// From now on the cluster is healthy and must respond.
    fn begin_final_phase(&mut self, history: &mut History);

    /// Called when all other clients have finished the final phase.
    fn after_last_write(&mut self, _history: &mut History) {}

    /// The safety phase is over. The client stays idle until the final phase.
    fn stop(&mut self);

    /// Whether the client has no required operations left.
    fn is_idle(&self) -> bool;
}

/// The phase of a probe that ends the run by reading each of its keys, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    Stopped,
    /// The final phase, with the index of the next key to read.
    Reading(usize),
}

impl Phase {
    /// Starts the final phase for a probe with this many keys.
    pub(super) fn final_reads(keys: usize) -> Phase {
        if keys > 0 { Phase::Reading(0) } else { Phase::Stopped }
    }

    /// In the final phase, the next key to read.
    pub(super) fn unread(self) -> Option<usize> {
        if let Phase::Reading(key) = self { Some(key) } else { None }
    }

    /// A read has succeeded. In the final phase, moves on to the next of `keys` keys.
    pub(super) fn advance(&mut self, keys: usize) {
        if let Phase::Reading(key) = *self {
            *self = if key + 1 < keys { Phase::Reading(key + 1) } else { Phase::Stopped };
        }
    }
}

/// The requests that a probe has sent for one operation.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    first_id: Option<u64>,
    sent: u32,
    /// The ids of the requests that may take effect.
    in_doubt: BTreeSet<u64>,
}

impl Attempts {
    /// Records a request. Ids must increase.
    pub(super) fn add(&mut self, id: u64) {
        self.first_id.get_or_insert(id);
        self.sent += 1;
        self.in_doubt.insert(id);
    }

    /// Whether a response belongs to this operation, and not to an earlier one.
    pub(super) fn includes(&self, id: u64) -> bool {
        self.first_id.is_some_and(|first| id >= first)
    }

    /// Records that a request had no effect.
    pub(super) fn not_applied(&mut self, id: u64) {
        self.in_doubt.remove(&id);
    }

    pub(super) fn sent(&self) -> u32 {
        self.sent
    }

    /// The number of requests that may take effect.
    pub(super) fn in_doubt(&self) -> u32 {
        self.in_doubt.len() as u32
    }

    /// The outcome if no further response arrives.
    pub(super) fn outcome(&self) -> Outcome {
        if self.in_doubt.is_empty() { Outcome::NotApplied } else { Outcome::Unknown }
    }
}
