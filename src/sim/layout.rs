//! The size of a simulated cluster: nodes, replicas, zones and weights.

use std::collections::BTreeSet;

use starling_core::config::NodeConfig;
use starling_core::ring::member::{Weight, Zone};
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;

use super::options::Options;

/// The maximum number of initial members.
pub(super) const INITIAL_MEMBERS_MAX: usize = 30;

/// Node counts to choose from; each entry is equally likely.
const NODES_DRAWN: [usize; 20] = [1, 3, 3, 3, 4, 4, 4, 5, 5, 5, 5, 5, 5, 5, 6, 6, 6, 7, 7, 9];

/// Replication factors to choose from; each entry is equally likely.
const REPLICAS_DRAWN: [u8; 20] = [1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5];

/// Zone counts to choose from; each entry is equally likely.
const ZONES_DRAWN: [usize; 10] = [1, 1, 1, 1, 1, 1, 2, 3, 3, 4];

/// The fraction of clusters whose nodes have different weights.
const UNEVEN_PER_MILLE: u32 = 200;

/// The layout of one run's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) replicas: Replicas,
    /// Zone and weight of each node.
    places: Vec<(Zone, Weight)>,
    /// How many nodes join after bootstrap. They are the last ones in `places`.
    pub(super) newcomers: usize,
}

/// Selects an independent random stream for the number of newcomers.
const NEWCOMERS_STREAM: u64 = 0x006a_6f69_6e65_7273;

impl Layout {
    /// Chooses the layout for a seed. Options override the choices, but the same random numbers are consumed
    /// either way.
    pub(super) fn draw(rng: &mut Rng, options: &Options) -> Layout {
        let nodes = NODES_DRAWN[rng.index(NODES_DRAWN.len())];
        let replicas = Replicas::new(REPLICAS_DRAWN[rng.index(REPLICAS_DRAWN.len())]).unwrap_or_default();
        let zones = ZONES_DRAWN[rng.index(ZONES_DRAWN.len())];
        let heaviest = if rng.chance(UNEVEN_PER_MILLE) { 4 } else { 1 };
        let zones = options.zones.map_or(zones, usize::from).max(1);
        let nodes = options.nodes.map_or(nodes, usize::from).max(1);
        // A scenario names the replicas of its keys, so all nodes need the same zone and weight, as in a lab.
        let is_script = options.clients == Some(0);
        let mut place = |index: usize| {
            let weight = Weight::new(rng.between(1, heaviest) as u16).unwrap_or_default();
            let zone = Zone::new(format!("z{}", index % zones)).unwrap_or_default();
            match (is_script, options.zones) {
                (false, _) => (zone, weight),
                (true, Some(_)) => (zone, Weight::default()),
                (true, None) => Default::default(),
            }
        };
        let places = (0..nodes).map(&mut place).collect();
        Layout { replicas: options.replicas.unwrap_or(replicas), places, newcomers: 0 }
    }

    /// Makes some nodes join after bootstrap. There are enough initial members to give every key all its
    /// replicas from the start, but no more than fit into the bootstrap message.
    pub(super) fn with_newcomers(self, seed: u64) -> Layout {
        let initial_members_min = self.replicas.get().max(3);
        let most = self.nodes().saturating_sub(initial_members_min).min(3) as u64;
        let drawn = Rng::from_number(seed ^ NEWCOMERS_STREAM).between(0, most) as usize;
        let newcomers = drawn.max(self.nodes().saturating_sub(INITIAL_MEMBERS_MAX));
        Layout { newcomers, ..self }
    }

    /// Puts the nodes on three machines, each of which is a zone. The second machine gets most of them.
    pub(super) fn on_three_machines(mut self, rng: &mut Rng) -> Layout {
        for (index, (zone, _)) in self.places.iter_mut().enumerate() {
            let machine = if index < 3 { index } else { [0, 1, 1, 1, 1, 2][rng.index(6)] };
            *zone = Zone::new(format!("z{machine}")).unwrap_or_default();
        }
        self
    }

    pub(super) fn nodes(&self) -> usize {
        self.places.len()
    }

    /// The number of replicas of each key.
    pub(super) fn replica_count(&self) -> usize {
        self.nodes().min(self.replicas.get())
    }

    /// The zone of each node, as a number.
    pub(super) fn zones(&self) -> Vec<usize> {
        let zones: BTreeSet<&Zone> = self.places.iter().map(|(zone, _)| zone).collect();
        self.places.iter().filter_map(|(zone, _)| zones.iter().position(|other| *other == zone)).collect()
    }

    /// Sets a node's zone, weight, replication factor and number of initial members.
    pub(super) fn configure(&self, index: usize, config: &mut NodeConfig) {
        config.replicas = self.replicas;
        let initial_members = self.nodes() - self.newcomers;
        config.found = u16::try_from(initial_members).ok().filter(|_| index < initial_members);
        (config.zone, config.weight) = self.places[index].clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_do_not_affect_other_random_choices() {
        for seed in 0..200 {
            let draw = |options: Options| Layout::draw(&mut Rng::from_number(seed), &options);
            let drawn = draw(Options::new(seed));
            let named = Options { replicas: Some(Replicas::THREE), ..Options::new(seed) };
            assert_eq!(draw(named), Layout { replicas: Replicas::THREE, ..drawn.clone() });
            let nodes = Options { nodes: Some(drawn.nodes() as u16), ..Options::new(seed) };
            assert_eq!(draw(nodes), drawn);
        }
    }

    #[test]
    fn scenario_nodes_have_default_placement() {
        let script = Options { clients: Some(0), ..Options::new(1) };
        for seed in 0..50 {
            let drawn = Layout::draw(&mut Rng::from_number(seed), &script);
            assert!(drawn.places.iter().all(|place| *place == Default::default()));
        }
    }
}
