//! Records the messages of a simulated cluster, with the same taps as the nodes of a lab.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_check::history::WriteId;
use starling_core::wire::tap::{Follow, Sighting};
use starling_protocol::tap::Tap;
use starling_scenario::snapshot::{Labels, MessageLog};

/// A run keeps its last this many messages about keys, and as many gossip messages.
const MESSAGES_MAX: usize = 10_000;

/// One tap for each host, and the messages that they have seen.
pub(crate) struct Taps {
    pub(crate) log: MessageLog,
    pub(crate) names: Names,
    pub(crate) follows_gossip: bool,
    by_host: BTreeMap<usize, Tap>,
}

/// The names under which a run's keys and clients are shown.
#[derive(Default)]
pub(crate) struct Names {
    pub(crate) keys: Vec<(String, Bytes)>,
    /// For a scenario, the client of each step.
    pub(crate) clients: Option<Vec<String>>,
}

impl Default for Taps {
    fn default() -> Taps {
        let log = MessageLog::new(MESSAGES_MAX);
        Taps { log, names: Names::default(), follows_gossip: false, by_host: BTreeMap::new() }
    }
}

impl Taps {
    /// Logs whatever `look` finds with a host's tap. Returns whether that was a message about a key.
    pub(crate) fn observe(
        &mut self,
        host: usize,
        at_us: u64,
        look: impl FnOnce(&mut Tap) -> Option<Sighting>,
    ) -> bool {
        let tap = self.by_host.entry(host).or_insert_with(|| {
            let keys = self.names.keys.iter().map(|(_, key)| key.clone()).collect();
            Tap::new(Follow { keys, gossip: self.follows_gossip })
        });
        let Some(sighting) = look(tap) else { return false };
        self.log.add(at_us, &sighting, &self.names);
        sighting.key.is_some()
    }
}

impl Labels for Names {
    fn key(&self, key: &[u8]) -> String {
        self.keys.iter().find(|(_, known)| known == key).map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn value(&self, value: &[u8]) -> String {
        WriteId::label_of(value)
    }

    fn client(&self, session: u64) -> String {
        match &self.clients {
            // The requests after the last step belong to the final checks.
            Some(clients) => clients.get(session as usize).map_or("checker", String::as_str).to_owned(),
            None => format!("c{}", session + 1),
        }
    }
}
