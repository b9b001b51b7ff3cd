//! Polls the cluster until a condition holds.

use std::time::{Duration, Instant};

use starling_client::Client;

use super::admission::check_settled;
use super::replicas::ReplicaStates;
use super::status::ask_reachable;
use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::failure::Failure;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until it is clear which credentials apply. A node that is starting may have yet to create the credentials, or to become this
/// machine's peer. Returns the rest of `timeout`.
pub(crate) fn wait_for_connection(
    connection: &ConnectionArgs,
    timeout: Duration,
) -> Result<Duration, Failure> {
    let (_spinner, began) = (output::spinner("waiting for a node"), Instant::now());
    let is_settled = || {
        let resolved = match connection.for_administration().or_defaults() {
            // The peer of the default cluster may be about to get its files back.
            Err(Failure::Failed(_)) if connection.cluster.is_none() => return Ok(false),
            resolved => resolved?,
        };
        match (&resolved.lab, &resolved.ca) {
            (None, None) => match resolved.connector() {
                Err(usage @ Failure::Usage(_)) => Err(usage),
                connector => Ok(connector.is_ok_and(|connector| connector.connect().is_ok())),
            },
            _ => Ok(true),
        }
    };
    while began.elapsed() < timeout && !is_settled()? {
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(timeout.saturating_sub(began.elapsed()))
}

/// Waits until no node is about to be admitted, and all replicas are ready, reach each other, and have caught up. See [`wait_for`] for
/// `keep_waiting`.
pub(crate) fn wait_until_caught_up(
    connector: &Connector,
    timeout: Duration,
    keep_waiting: impl FnMut(&str) -> bool,
) -> Result<(), String> {
    wait_for(connector, timeout, Duration::ZERO, keep_waiting, |client| {
        let topology = check_settled(client)?.topology;
        ReplicaStates::ask(client, &topology).check_caught_up().map_err(|why| {
            let answers = if topology.cluster.is_none() { ask_reachable(client) } else { Vec::new() };
            match answers.into_iter().find_map(|(name, status)| Some((name, status.ok()?.waiting_for?))) {
                Some((name, reason)) => format!("{why}; {name} reports: {reason}"),
                None => why,
            }
        })
    })
}

/// Waits until `check` has passed continuously for `stable`. If the check fails once `timeout` has elapsed,
/// the wait ends with that error. Earlier failures are passed to `keep_waiting`, which returns whether to
/// keep waiting.
pub(crate) fn wait_for(
    connector: &Connector,
    timeout: Duration,
    stable: Duration,
    mut keep_waiting: impl FnMut(&str) -> bool,
    mut check: impl FnMut(&Client) -> Result<(), String>,
) -> Result<(), String> {
    let (began, mut connected, mut passing_since) = (Instant::now(), None, None);
    loop {
        let client = connected.take().map_or_else(|| connector.connect(), Ok);
        if let Some(error) = client.as_ref().err().filter(|error| error.is_revoked()) {
            return Err(error.to_string());
        }
        match client.map_err(|error| error.to_string()).and_then(|client| check(connected.insert(client))) {
            Ok(()) if passing_since.get_or_insert_with(Instant::now).elapsed() >= stable => return Ok(()),
            Ok(()) => {}
            Err(why) if began.elapsed() < timeout && keep_waiting(&why) => passing_since = None,
            Err(why) if timeout.is_zero() => return Err(why),
            Err(why) => return Err(format!("gave up after {} s: {why}", began.elapsed().as_secs())),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
