//! Clients that exercise particular features, under some seeds, beside those that read and write.

use super::additions::Adder;
use super::direct_reads::DirectReader;
use super::expirations::Expirer;
use super::inserts::Inserter;
use super::listings::Lister;
use super::shared_keys::Sharer;
use super::swaps::Swapper;
use super::watches::Watcher;
use super::{ClientAction, ClusterView, Profile};
use crate::check::history::History;
use crate::protocol::rng::Rng;
use crate::protocol::time::Moment;
use crate::protocol::wire::client::Answer;

/// Seeds in a thousand with a certain one of these clients.
const PER_MILLE: u32 = 150;

/// The seed of a client's own random numbers under this seed; `None` if the client is not there. Each kind of client has a
/// `stream`, which separates its random numbers from all others, so that those do not depend on them.
pub(super) fn draw(seed: u64, stream: u64) -> Option<u64> {
    let mut rng = Rng::from_number(seed ^ stream);
    rng.chance(PER_MILLE).then(|| rng.bits())
}

/// The clients that a run has.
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
    probes
}

/// Such a client. It has one operation under way at a time.
pub(super) trait Probe: Send {
    /// Sends the next request. Returns when to wake the client again; `None` if it has ended.
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment>;

    /// An answer arrived. Returns when to wake the client again; `None` if nothing waits for the answer.
    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment>;

    /// From now on the cluster is healthy and has to answer.
    fn begin_final_phase(&mut self, history: &mut History);

    /// All other clients have ended the final phase.
    fn after_last_write(&mut self, _history: &mut History) {}

    /// The faults are over: the client does nothing before the final phase.
    fn stop(&mut self);

    /// Whether the cluster owes it nothing any more.
    fn is_idle(&self) -> bool;
}
