//! The options of a soak.

use std::fmt;
use std::time::Duration;

use starling_sim::live::LiveOptions;

use super::fault::FaultKind;

/// The options of a soak. The seed determines everything else, except timing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoakOptions {
    /// The seed for the faults and requests.
    pub seed: u64,
    /// How long to inject faults.
    pub duration: Duration,
    /// The number of nodes.
    pub nodes: u16,
    /// The number of clients that read and write plain values.
    pub clients: u32,
    /// The number of keys that they share.
    pub keys: u64,
    /// The size of a value in bytes. A value is always at least long enough to hold its write ID.
    pub value_size: usize,
    /// The kinds of fault to inject.
    pub faults: Vec<FaultKind>,
    /// Whether to run the Redis workload too.
    pub redis: bool,
    /// Whether to run the bank too.
    pub bank: bool,
}

impl SoakOptions {
    /// The default options: 5 minutes, 5 nodes, 8 clients, 200 keys, every kind of fault.
    #[must_use]
    pub fn new(seed: u64) -> SoakOptions {
        SoakOptions {
            seed,
            duration: Duration::from_secs(300),
            nodes: 5,
            clients: 8,
            keys: 200,
            value_size: 100,
            faults: FaultKind::ALL.to_vec(),
            redis: false,
            bank: false,
        }
    }

    pub(super) fn workload(&self) -> LiveOptions {
        LiveOptions {
            clients: self.clients,
            keys: u32::try_from(self.keys).unwrap_or(u32::MAX),
            value_size: self.value_size,
            think_max: Duration::from_millis(50),
            has_features: true,
        }
    }
}

impl fmt::Display for SoakOptions {
    /// Formats the options as a command line. Defaults are included, because they may change in later
    /// releases.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds: Vec<&str> = self.faults.iter().map(|kind| kind.name()).collect();
        write!(
            f,
            "starling soak --seed {} --seconds {} --nodes {} --clients {} --keys {} --value-size {} --faults {}{}{}",
            self.seed,
            self.duration.as_secs(),
            self.nodes,
            self.clients,
            self.keys,
            self.value_size,
            if kinds.is_empty() { "none".to_owned() } else { kinds.join(",") },
            if self.redis { " --redis" } else { "" },
            if self.bank { " --bank" } else { "" },
        )
    }
}
