//! The options of a simulated run. Everything else is derived from the seed.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::replicas::Replicas;

use super::faults::FaultKind;

/// The options of one run. `None` means that the value is derived from the seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The seed of all random numbers.
    pub seed: u64,
    /// Whether the seed is a short one, with smaller defaults and one focus. Default false.
    pub short: bool,
    /// The number of nodes. Default: usually 5, otherwise 3 to 7, rarely 1 or 9.
    pub nodes: Option<u16>,
    /// The number of zones; nodes are assigned to them in turn. Default: usually 1, otherwise 2 to 4.
    pub zones: Option<u16>,
    /// The replication factor. Default: usually 3, otherwise 1 to 5.
    pub replicas: Option<Replicas>,
    /// The number of clients. Default: 1 to 40.
    pub clients: Option<u32>,
    /// The number of keys; low-numbered keys are used more often. Default: 1 to 1,000.
    pub keys: Option<u32>,
    /// Total operations per second, when nothing slows the clients down. Default: 10 to 150.
    pub rate: Option<u32>,
    /// The length of the safety phase, in whole milliseconds of virtual time. Default: 60 s.
    pub duration: Duration,
    /// The kinds of fault to enable. An empty set disables all faults.
    pub faults: Option<BTreeSet<FaultKind>>,
    /// The numbers of the faults to inject, starting at 1. Default: all.
    pub only_faults: Option<BTreeSet<u32>>,
    /// Whether to run twice and compare the traces. Default false.
    pub twice: bool,
    /// Whether to find out which exemptions of the checkers the run needs. Does not affect the run.
    pub counts_exemptions: bool,
    /// The events to record. Does not affect the run.
    pub recording: Recording,
    /// A planted bug, to prove that the checkers work. Tests only.
    #[cfg(feature = "planted-bugs")]
    pub planted: Option<super::planted::PlantMode>,
}

/// Which events to record as text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Recording {
    /// Only the hash.
    #[default]
    Nothing,
    /// Faults, starts and stops.
    Faults,
    /// Faults, starts, stops, and all events on one key.
    Key(Bytes),
    /// Everything, gossip included.
    Everything,
}

impl Options {
    /// The default options for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Options {
        Options {
            seed,
            short: false,
            nodes: None,
            zones: None,
            replicas: None,
            clients: None,
            keys: None,
            rate: None,
            duration: Duration::from_secs(60),
            faults: None,
            only_faults: None,
            twice: false,
            counts_exemptions: false,
            recording: Recording::Nothing,
            #[cfg(feature = "planted-bugs")]
            planted: None,
        }
    }

    /// The default options for a short seed.
    #[must_use]
    pub fn short(seed: u64) -> Options {
        Options { short: true, duration: Duration::from_secs(15), ..Options::new(seed) }
    }

    /// The command that reproduces the run.
    #[must_use]
    pub fn command(&self) -> String {
        format!("starling {self}")
    }
}

impl fmt::Display for Options {
    /// Formats the options as command-line arguments.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let default = if self.short { Options::short(self.seed) } else { Options::new(self.seed) };
        write!(f, "sim --seed {}{}", self.seed, if self.short { " --short" } else { "" })?;
        write_flag(f, "nodes", self.nodes)?;
        write_flag(f, "zones", self.zones)?;
        write_flag(f, "clients", self.clients)?;
        write_flag(f, "keys", self.keys)?;
        write_flag(f, "rate", self.rate)?;
        write_flag(f, "replicas", self.replicas)?;
        if self.duration != default.duration {
            let (seconds, millis) = (self.duration.as_secs(), self.duration.subsec_millis());
            match (seconds % 60, millis) {
                (0, 0) => write!(f, " --minutes {}", seconds / 60)?,
                (_, 0) => write!(f, " --seconds {seconds}")?,
                _ => write!(f, " --seconds {seconds}.{millis:03}")?,
            }
        }
        if let Some(kinds) = &self.faults {
            write!(f, " --faults {}", list(kinds.iter().map(|kind| kind.name().to_owned())))?;
        }
        if let Some(numbers) = &self.only_faults {
            write!(f, " --only-faults {}", list(numbers.iter().map(u32::to_string)))?;
        }
        Ok(())
    }
}

/// Writes a flag, if it has a value.
fn write_flag(f: &mut fmt::Formatter<'_>, name: &str, value: Option<impl fmt::Display>) -> fmt::Result {
    value.map_or(Ok(()), |value| write!(f, " --{name} {value}"))
}

/// Formats the value of a list option.
fn list(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    if items.is_empty() { "none".to_owned() } else { items.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_contains_only_changed_options() {
        assert_eq!(Options::new(7).command(), "starling sim --seed 7");
        assert_eq!(Options::short(7).command(), "starling sim --seed 7 --short");
        let options = Options {
            nodes: Some(3),
            duration: Duration::from_secs(120),
            faults: Some(BTreeSet::new()),
            twice: true,
            ..Options::new(7)
        };
        assert_eq!(options.command(), "starling sim --seed 7 --nodes 3 --minutes 2 --faults none");
        let faults = Some(BTreeSet::from([FaultKind::OneWay, FaultKind::Crash]));
        assert_eq!(
            Options { faults, ..Options::new(1) }.command(),
            "starling sim --seed 1 --faults crash,one-way"
        );
        let options = Options { duration: Duration::from_secs(90), ..Options::new(1) };
        assert_eq!(options.command(), "starling sim --seed 1 --seconds 90");
        let options = Options {
            duration: Duration::from_millis(1_050),
            only_faults: Some(BTreeSet::from([3, 11])),
            ..Options::new(1)
        };
        assert_eq!(options.command(), "starling sim --seed 1 --seconds 1.050 --only-faults 3,11");
    }
}
