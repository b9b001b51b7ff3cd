//! `explain` without `via`, at the lab's prompt and in a scenario. It asks each replica directly, so it shows all
//! sides of a partition.

use starling_client::{AskError, Client, Name};
use starling_core::causality::Record;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Code, Explanation, Problem, ReplicaView};

/// A node that stores a key.
#[derive(Clone, Debug)]
pub struct Replica {
    pub node: NodeId,
    pub name: String,
    /// False if the node is down or paused.
    pub is_running: bool,
}

/// Fetches the record of each replica. `client_for` returns a client that can reach the named node.
pub async fn read_replicas(
    key: &[u8],
    replicas: &[Replica],
    mut client_for: impl FnMut(&str) -> Result<Client, String>,
) -> Explanation {
    let mut views = Vec::new();
    for Replica { node, name, is_running } in replicas {
        let client = if *is_running { client_for(name) } else { Err("the node is not running".to_owned()) };
        let record = read(client, name, key).await.map_err(|why| Problem::new(Code::Unavailable, why));
        views.push(ReplicaView { node: *node, reachable: *is_running, record });
    }
    Explanation { slot: Slot::of_key(key).get(), replicas: views, reaping: None }
}

async fn read(client: Result<Client, String>, node: &str, key: &[u8]) -> Result<Option<Record>, String> {
    let (client, node) = (client?, Name::new(node)?);
    let mut local = client.local_record(&node, key).await;
    // The connection may have been to an earlier process. A request that retries replaces it.
    if matches!(local, Err(AskError::Unavailable(_))) && client.status(&node).await.is_ok() {
        local = client.local_record(&node, key).await;
    }
    let local = local.map_err(|error| error.to_string())?;
    local.record.map(|encoded| codec::decode(&encoded).map_err(|error| error.to_string())).transpose()
}
