//! The zones of a lab or scenario, and the distances between them.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ring::Zone;
use starling_core::wire::client::Fault;

/// Where the nodes are. Unlike a [link fault](super::link_faults), a distance survives `heal` and also
/// applies to nodes that are added later.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zones {
    /// Each node with its zone, in order of creation. Empty if the cluster has no zones.
    nodes: Vec<(String, Zone)>,
    /// Round-trip times in milliseconds. The smaller zone name comes first.
    round_trips: BTreeMap<(Zone, Zone), u32>,
}

impl FromIterator<(String, Zone)> for Zones {
    fn from_iter<I: IntoIterator<Item = (String, Zone)>>(nodes: I) -> Zones {
        Zones { nodes: nodes.into_iter().collect(), round_trips: BTreeMap::new() }
    }
}

impl Zones {
    /// The zones that have a node.
    #[must_use]
    pub fn names(&self) -> BTreeSet<&Zone> {
        self.nodes.iter().map(|(_, zone)| zone).collect()
    }

    /// Looks up a zone, ignoring case.
    pub fn find(&self, name: &str) -> Result<&Zone, String> {
        let names = self.names();
        names
            .iter()
            .copied()
            .find(|zone| zone.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| format!("there is no zone {name:?}; the zones are {}", self.list()))
    }

    /// The zones' names, separated by commas.
    #[must_use]
    pub fn list(&self) -> String {
        Vec::from_iter(self.names().into_iter().map(Zone::as_str)).join(", ")
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    #[must_use]
    pub fn of(&self, node: &str) -> Option<&Zone> {
        self.nodes.iter().find(|(name, _)| name == node).map(|(_, zone)| zone)
    }

    #[must_use]
    pub fn nodes_in(&self, zone: &Zone) -> Vec<String> {
        self.nodes.iter().filter(|(_, of)| of == zone).map(|(name, _)| name.clone()).collect()
    }

    /// Puts a new node into a zone, by default the one with the fewest nodes. Returns the zone, unless the
    /// cluster has none.
    pub fn add_node(&mut self, node: &str, wanted: Option<Zone>) -> Option<Zone> {
        let others = |zone: &&Zone| self.nodes_in(zone).iter().filter(|name| *name != node).count();
        let zone = wanted.or_else(|| self.names().into_iter().min_by_key(others).cloned())?;
        self.nodes.retain(|(name, _)| name != node);
        self.nodes.push((node.to_owned(), zone.clone()));
        Some(zone)
    }

    /// Sets the round-trip time between each of these pairs of zones.
    pub fn set_round_trip(&mut self, pairs: &[(Zone, Zone)], millis: u32) {
        self.round_trips.extend(pairs.iter().map(|(one, other)| (ordered(one, other), millis)));
        self.round_trips.retain(|_, millis| *millis > 0);
    }

    /// The round-trip times that are not zero, in milliseconds.
    #[must_use]
    pub fn round_trips(&self) -> &BTreeMap<(Zone, Zone), u32> {
        &self.round_trips
    }

    /// The one-way delay between two nodes. One direction gets the odd millisecond of a round trip.
    #[must_use]
    pub fn delay_ms(&self, sender: &str, receiver: &str) -> u32 {
        let Some((from, to)) = self.of(sender).zip(self.of(receiver)) else { return 0 };
        self.round_trips.get(&ordered(from, to)).map_or(0, |millis| (millis + u32::from(from < to)) / 2)
    }

    /// A link's faults plus its distance.
    #[must_use]
    pub fn delayed(&self, sender: &str, receiver: &str, fault: Fault) -> Fault {
        Fault { delay_ms: fault.delay_ms + self.delay_ms(sender, receiver), ..fault }
    }
}

fn ordered(one: &Zone, other: &Zone) -> (Zone, Zone) {
    (one.min(other).clone(), one.max(other).clone())
}

/// Parses a zone name that commands cannot mistake for a node, a number or a keyword.
pub fn parse_name(name: &str) -> Result<Zone, String> {
    let is_word = name.starts_with(char::is_alphabetic)
        && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '-' | '_' | '.'));
    let is_node = name.strip_prefix(['n', 'N']).is_some_and(|number| number.parse::<u64>().is_ok());
    if !is_word {
        Err(format!("invalid zone name {name:?}: start with a letter, as in east or dc-1"))
    } else if is_node || name.eq_ignore_ascii_case("all") {
        Err(format!("{name:?} cannot be a zone name, because commands use it for nodes"))
    } else {
        Zone::new(name).map_err(|error| error.to_string())
    }
}

/// The zones of a new cluster, which its nodes are assigned to in turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZoneList(Vec<Zone>);

impl ZoneList {
    const ZONES_MAX: usize = 26;

    /// Parses names separated by commas or spaces, or a number of zones that are then named a, b, c and so on.
    pub fn parse(text: &str) -> Result<ZoneList, String> {
        let names: Vec<String> = match text.trim().parse::<usize>() {
            Ok(count) => ('a'..).take(count.min(Self::ZONES_MAX + 1)).map(String::from).collect(),
            Err(_) => text.split([',', ' ']).filter(|name| !name.is_empty()).map(String::from).collect(),
        };
        if !(1..=Self::ZONES_MAX).contains(&names.len()) {
            return Err(format!("expected 1 to {} zones, such as east,west,north", Self::ZONES_MAX));
        }
        let mut seen = BTreeSet::new();
        match names.iter().find(|name| !seen.insert(name.to_ascii_lowercase())) {
            Some(name) => Err(format!("the zone {name:?} is listed twice")),
            None => names.iter().map(|name| parse_name(name)).collect::<Result<_, _>>().map(ZoneList),
        }
    }

    /// Assigns n1 to the first zone, n2 to the second, and so on in a cycle.
    pub fn assign(&self, nodes: u16) -> Result<Zones, String> {
        if self.0.len() > usize::from(nodes) {
            return Err(format!(
                "{0} zones need at least {0} nodes, but there are only {nodes}",
                self.0.len()
            ));
        }
        Ok((1..=nodes).map(|number| format!("n{number}")).zip(self.0.iter().cycle().cloned()).collect())
    }
}

impl std::fmt::Display for ZoneList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Zone::as_str)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::Command;
    use super::*;

    fn zones() -> Zones {
        ZoneList::parse("3").unwrap().assign(5).unwrap()
    }

    fn parse(line: &str) -> Result<Command, String> {
        let split = |text: &str| Vec::from_iter(text.split(' ').map(String::from));
        Command::parse_noting(&split(line), &split("n1 n2 n3 n4 n5"), &zones(), &mut Vec::new()).unwrap()
    }

    #[test]
    fn zone_name_stands_for_its_nodes() {
        assert_eq!(parse("partition A").unwrap(), parse("partition n1,n4").unwrap());
        assert_eq!(parse("loss 1% b,n1 > c").unwrap(), parse("loss 1% n2,n5,n1 > n3").unwrap());
        assert!(parse("kill d").unwrap_err().contains("the zones are a, b, c"));
    }

    #[test]
    fn round_trip_is_split_between_the_directions_and_covers_new_nodes() {
        let mut zones = zones();
        for line in ["rtt 40ms", "rtt 5 ms b <> a"] {
            let Ok(Command::RoundTrip(pairs, millis)) = parse(line) else { panic!("{line}") };
            zones.set_round_trip(&pairs, millis);
        }
        assert_eq!(zones.add_node("n6", None).unwrap().as_str(), "c");
        let delays = [("n1", "n2"), ("n2", "n1"), ("n1", "n4"), ("n6", "n1")]
            .map(|(from, to)| zones.delay_ms(from, to));
        assert_eq!(delays, [3, 2, 0, 20]);
        for line in
            ["rtt", "rtt 5ms a", "rtt 5ms a <> a", "rtt 5ms a > b", "rtt 5ms n1 <> n2", "rtt 5ms a <>"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn ambiguous_zone_lists_are_refused() {
        for text in ["", "0", "27", "a,A", "n2,b", "all", "1a", "a|b"] {
            assert!(ZoneList::parse(text).is_err(), "{text}");
        }
        assert!(ZoneList::parse("east, west").unwrap().assign(1).is_err());
    }
}
