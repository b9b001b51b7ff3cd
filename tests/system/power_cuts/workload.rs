//! Writes to a node whose disk calls are journalled, and later checks that a node has everything that was acknowledged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_std::task::block_on;
use starling::client::{Client, ConnectOptions, Context};
use starling::protocol::rng::Rng;
use starling::transport::{Authority, Role};

use super::profiles::Profile;
use crate::program::{Node, PATIENCE, Place, eventually, free_address, signal, unreserved_address};

/// How many times the node runs during a recording. All runs but the last end with `kill -9`.
const RUNS: usize = 3;

const WRITERS: usize = 3;
const KEYS_PER_BATCH: usize = 20;

/// A put or a delete. Times are offsets in the journal.
pub(super) struct Write {
    value: Option<Vec<u8>>,
    sent_at: u64,
    acknowledged_at: u64,
}

/// The writes of each key, in order.
pub(super) type History = BTreeMap<String, Vec<Write>>;

/// One client's keys, which no other client writes.
struct Writer {
    keys: Vec<String>,
    history: History,
    contexts: BTreeMap<String, Context>,
    rng: Rng,
}

/// Runs the workload on a node in the directory `live`, with the journal in the file `journal`.
pub(super) fn record(place: &Place, profile: &Profile, seed: u64) -> History {
    let common = "[limits]\nkey_bytes_max = 65536\n[disk]\nfree_space_floor_bytes = 1048576";
    place.write("node.toml", format!("{common}\n{}\n", profile.settings).as_bytes());
    let (library, journal) = (place.preload_library("disk_journal"), place.path("journal"));
    let environment =
        [("LD_PRELOAD", library), ("JOURNAL_ROOT", place.text("live")), ("JOURNAL", place.text("journal"))];
    let mut rng = Rng::from_number(seed);
    let key = |index| format!("k{index:05}{}", "-".repeat(profile.key_bytes - 6));
    let mut writers = Vec::from_iter((0..WRITERS).map(|number| Writer {
        keys: (number..profile.keys).step_by(WRITERS).map(key).collect(),
        history: History::new(),
        contexts: BTreeMap::new(),
        rng: rng.fork(),
    }));
    for run in 0..RUNS {
        let (mut node, client) = start(place, "live", &environment).unwrap();
        std::thread::scope(|scope| {
            for writer in &mut writers {
                scope.spawn(|| writer.run(&client, profile, run, &journal));
            }
        });
        signal(node.child.id().into(), if run + 1 < RUNS { "-USR2" } else { "-TERM" });
        node.child.wait().unwrap();
    }
    let old = super::old_directory::contents().filter(|_| profile.migrates.is_some());
    let old =
        old.map(|(key, value)| (key, vec![Write { value: Some(value), sent_at: 0, acknowledged_at: 0 }]));
    writers.into_iter().flat_map(|writer| writer.history).chain(old).collect()
}

impl Writer {
    fn run(&mut self, client: &Client, profile: &Profile, run: usize, journal: &Path) {
        let now = || fs::metadata(journal).unwrap().len();
        let (batches, window) = (profile.writes / (RUNS * WRITERS * KEYS_PER_BATCH), self.keys.len() / 4);
        for batch in run * batches..(run + 1) * batches {
            // Slide the window, so that old keys drop out of the log and exist only in the store.
            let first = batch * (self.keys.len() - window) / (RUNS * batches);
            let mut keys = self.keys[first..first + window].to_vec();
            self.rng.shuffle(&mut keys);
            let (sent_at, mut writes) = (now(), Vec::new());
            for key in keys.into_iter().take(KEYS_PER_BATCH) {
                let is_delete = self.contexts.contains_key(&key) && self.rng.below(20) == 0;
                let value = (!is_delete).then(|| self.value(profile));
                let put = match (self.contexts.get(&key), value.clone()) {
                    (Some(context), Some(value)) => client.put_with(context, value),
                    (Some(context), None) => client.delete_with(context),
                    (None, value) => client.put_blind(&key, value.unwrap()),
                };
                writes.push(async move {
                    let receipt = put.deadline(PATIENCE).await.unwrap();
                    (key, receipt.context, Write { value, sent_at, acknowledged_at: now() })
                });
            }
            for (key, context, write) in block_on(client.batch(writes)) {
                self.contexts.insert(key.clone(), context);
                self.history.entry(key).or_default().push(write);
            }
        }
    }

    /// A unique value.
    fn value(&mut self, profile: &Profile) -> Vec<u8> {
        let (_, least, most) =
            profile.sizes[super::pick_weighted(profile.sizes.iter().map(|size| size.0), &mut self.rng)];
        self.rng.bits().to_le_bytes().repeat(self.rng.between(least, most) as usize / 8)
    }
}

/// Starts a node on this data directory. `STARLING_OLD` overrides the binary under test.
fn start(place: &Place, data: &str, environment: &[(&str, String)]) -> Result<(Node, Client), String> {
    let (program, address) = match std::env::var_os("STARLING_OLD") {
        Some(old) => (PathBuf::from(old), unreserved_address()),
        None => (env!("CARGO_BIN_EXE_starling").into(), free_address()),
    };
    let (data, config) = (place.text(data), place.text("node.toml"));
    let listen = address.to_string();
    let mut command = place.command_of(
        &program,
        &["node", "--name", "n1", "--data", &data, "--listen", &listen, "--config", &config],
    );
    command.envs(environment.iter().cloned());
    let mut node = Node::spawn(command);
    eventually("the node serves or exits", || {
        node.log().contains("serving") || node.child.try_wait().unwrap().is_some()
    });
    if node.child.try_wait().unwrap().is_some() {
        return Err(format!("the node does not start:\n{}", node.log()));
    }
    let authority = Authority::load_or_create(&place.path("config/authority")).unwrap();
    let credentials = authority.issue_client("test", Role::Admin).unwrap().credentials().unwrap();
    match block_on(Client::connect(ConnectOptions::new([address], credentials))) {
        Ok(client) => Ok((node, client)),
        Err(error) => Err(format!("{error}\n{}", node.log())),
    }
}

/// Starts a node on the directory `image`, left by a power cut at time `cut`. Every key must have its last
/// acknowledged value, or one that was in flight. Returns the node's log.
pub(super) fn check(place: &Place, history: &History, cut: u64) -> Result<String, String> {
    let (node, client) = start(place, "image", &[])?;
    let checked = block_on(futures_lite::future::or(check_keys(&client, history, cut), async {
        // Without this, each read of a slot that has lost records would wait for its deadline.
        while !node.log().contains("corrupt or missing records") && !node.log().contains("--accept-loss") {
            async_std::task::sleep(Duration::from_millis(50)).await;
        }
        Err("slots have lost records".to_owned())
    }));
    checked.map(|()| node.log()).map_err(|problem| format!("{problem}\n{}", node.log()))
}

async fn check_keys(client: &Client, history: &History, cut: u64) -> Result<(), String> {
    let (sent, mut live) =
        (Vec::from_iter(history.iter().filter(|(_, writes)| writes[0].sent_at <= cut)), Vec::new());
    for keys in sent.chunks(256) {
        let readings = client.batch(keys.iter().map(|(key, _)| client.get(key))).await;
        for ((key, writes), reading) in keys.iter().zip(readings) {
            let reading = reading.map_err(|error| format!("cannot read {key}: {error}"))?;
            let found = reading.single().map_err(|_| format!("{key} has siblings"))?.map(|value| &value[..]);
            let acknowledged = writes.iter().rposition(|write| write.acknowledged_at <= cut);
            let mut allowed = writes[acknowledged.unwrap_or(0)..].iter().filter(|write| write.sent_at <= cut);
            if !(allowed.any(|write| write.value.as_deref() == found)
                || acknowledged.is_none() && found.is_none())
            {
                return Err(format!(
                    "{key} is {}",
                    if found.is_some() { "outdated or wrong" } else { "lost" }
                ));
            }
            live.extend(found.map(|_| key.as_bytes()));
        }
    }
    let listed = client
        .list("")
        .limit(usize::MAX)
        .deadline(PATIENCE)
        .await
        .map_err(|error| format!("cannot list: {error}"))?
        .keys;
    if listed != live {
        Err(format!("{} keys are listed, and {} exist", listed.len(), live.len()))
    } else {
        Ok(())
    }
}
