//! Some runs end with a session store workload: its values have a TTL of hours, and the nodes restart meanwhile.
//!
//! Hours of heartbeats would cost more than the rest of the run, so all wall clocks are set forward instead.

use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::Invariant;
use starling_core::causality::OperationId;
use starling_core::id::SessionId;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Level, Mutation, Request, Write};
use starling_protocol::input::Input;

use super::liveness::{self, RECOVERY_MAX};
use crate::world::event_loop::World;

const TTL: Duration = Duration::from_secs(2 * 3_600);

/// The time for the nodes to agree on a new time, or to store a write.
const PAUSE: Duration = Duration::from_secs(3);

/// Writes a session, lets it expire, and writes a new one to the same slot. Only the new one may remain.
pub(super) fn run(world: &mut World) {
    let old = Bytes::from("old session");
    put(world, &old);
    let (now, cluster) = (world.cluster.now(), &mut world.cluster);
    // Wrong clocks may have left records with times that are hours ahead.
    let records = cluster.hosts.iter_mut().flat_map(|host| host.disk.records());
    let latest = records.map(|(_, record)| record.idle_from()).max().unwrap_or_default();
    let later = cluster.hosts.iter().map(|host| host.clock.now(now).wall).fold(latest, Ord::max).plus(TTL);
    cluster.note(|| "hours pass".to_owned());
    for index in 0..cluster.hosts.len() {
        let clock = &mut cluster.hosts[index].clock;
        clock.jump(later.offset_from(clock.now(now).wall));
        if cluster.rng.chance(900) {
            cluster.crash(index, Duration::from_millis(1), "restarts");
        }
    }
    world.run_for(PAUSE);
    liveness::await_service(world, RECOVERY_MAX, "after a restart");
    let mut keys = (0..).map(|number| Bytes::from(format!("session {number}")));
    let new = keys.find(|key| Slot::of_key(key) == Slot::of_key(&old)).unwrap_or_default();
    put(world, &new);
    let copies = |world: &World| world.cluster.hosts.iter().filter_map(|host| host.disk.peek(&new)?).count();
    let before = copies(world);
    liveness::await_gc(world);
    if world.cluster.is_ok() && before > 0 && copies(world) == 0 {
        world.cluster.fail(Invariant::Expiry, "a session was removed hours before its expiry");
    }
}

fn put(world: &mut World, key: &Bytes) {
    let (id, host) = (world.cluster.rng.bits() | 1 << 63, world.cluster.rng.index(world.cluster.hosts.len()));
    let started = world.cluster.hosts[host].client_time(world.cluster.now());
    let (key, operation) = (key.clone(), OperationId { started, nonce: id });
    let mutation = Mutation::Put { value: "token".into(), context: None, expires: Some(started.plus(TTL)) };
    let write = Write {
        key,
        mutation,
        operation,
        is_keyed: false,
        has_read: false,
        attempt: 1,
        w: Level::All,
        sloppy: false,
        sent: None,
    };
    let (session, request) = (SessionId(id), Request::from(write));
    world.input(host, Input::Client { session, id, deadline_ms: 1_000, request });
    world.run_for(PAUSE);
}
