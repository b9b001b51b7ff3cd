//! Waits until the cluster can do without one more node.

use std::time::{Duration, Instant};

use futures_lite::future::block_on;

use super::{ask_nodes, counter, is_well, state};
use crate::client::{Client, ConnectOptions, Stage, Status};

/// Waits until all owners are ready, reach each other, and have caught up. `goes_on` is told what is missing.
pub(crate) fn wait_until_caught_up(
    options: &ConnectOptions,
    span: Duration,
    mut goes_on: impl FnMut(&str) -> bool,
) -> Result<(), String> {
    let (began, mut connected) = (Instant::now(), None);
    loop {
        let client = connected.take().map_or_else(|| block_on(Client::connect(options.clone())), Ok);
        let checked =
            client.map_err(|error| error.to_string()).and_then(|client| check(connected.insert(client)));
        match checked {
            Ok(()) => return Ok(()),
            Err(why) if began.elapsed() < span && goes_on(&why) => {
                std::thread::sleep(Duration::from_millis(200))
            }
            Err(why) => return Err(format!("after {} s {why}", began.elapsed().as_secs())),
        }
    }
}

fn check(client: &Client) -> Result<(), String> {
    let topology = block_on(client.topology()).map_err(|error| error.to_string())?;
    // A node that owns nothing may be gone for good, and is not missed.
    let owners = topology.members.iter().filter(|member| member.entry.phase.stage == Stage::Active);
    let answers = ask_nodes(client, owners.map(|member| member.entry.name.clone()).collect());
    let statuses =
        answers.into_iter().map(|(name, answer)| answer.map_err(|_| format!("{name} does not answer")));
    let statuses: Vec<Status> = statuses.collect::<Result<_, _>>()?;
    if statuses.is_empty() {
        return Err("the cluster is not founded".to_owned());
    }
    statuses.iter().try_for_each(check_node)
}

fn check_node(status: &Status) -> Result<(), String> {
    let name = &status.name;
    // Dirty slots are no criterion, since keys that are being written differ at any moment; but 0.1.0 has no other.
    let pending = counter(status, "exchange_peers_pending").unwrap_or(status.dirty.len() as u64);
    Err(match () {
        () if !is_well(status) => format!("{name} is not ready: {}", state(status)),
        () if !status.unreachable.is_empty() => format!("{name} does not reach all members"),
        () if counter(status, "ready") == Some(0) => format!("{name} is still checking its data"),
        () if counter(status, "ring_changing") > Some(0) => "the ring is changing".to_owned(),
        () if pending > 0 => format!("{name} is still comparing its data with other owners"),
        () => return Ok(()),
    })
}
