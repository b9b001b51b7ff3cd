//! Seeds that run a cluster of peers, with its access list and its operators.
//!
//! The nodes, their [keepers](starling_protocol::access) and the [commands](starling_admin) are the production code.
//! Several operators work at once, on both sides of partitions, and some commands are killed halfway. Once the faults have
//! ended, the cluster must settle, and each command that succeeded must have done what it said. Some seeds then lose a
//! majority in the middle of a ring change, and recover with `--data-lost`.

mod checks;
mod commands;
mod episodes;
mod links;
mod world;

use std::time::Duration;

use starling_admin::Issued;
use starling_core::rng::Rng;

use self::commands::Command;
use self::world::World;

const BOOTSTRAP_MAX: Duration = Duration::from_secs(60);

/// The time for the commands that are still running to end, and for the cluster to settle.
const SETTLING_MAX: Duration = Duration::from_secs(300);

/// The leader may still act on the request of a command that has ended, and a newcomer may still start.
const REQUEST_LIFETIME: Duration = Duration::from_secs(20);

/// The time in which `--data-lost` must succeed.
const FORCING_MAX: Duration = Duration::from_secs(45);

/// The result of one seed.
#[derive(Debug)]
pub struct PeersReport {
    pub violation: Option<String>,
    /// The faults, commands and ring versions, in order.
    pub story: Vec<String>,
    /// The kinds of command that succeeded, once for each success.
    pub successes: Vec<&'static str>,
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64) -> PeersReport {
    let mut world = World::new(Rng::from_number(seed));
    let violation = tell_story(&mut world).err();
    PeersReport { violation, story: world.story, successes: world.checks.successes }
}

fn tell_story(world: &mut World) -> Result<(), String> {
    world.run_until(BOOTSTRAP_MAX, checks::unsettled)?;
    world.must_succeed(0, Command::Write("before"), SETTLING_MAX)?;
    for _ in 0..world.rng.between(3, 12) {
        episodes::run_any(world)?;
    }
    world.set_sides(Vec::new());
    world.run_until(SETTLING_MAX, checks::unsettled)?;
    world.run_for(REQUEST_LIFETIME)?;
    world.run_until(SETTLING_MAX, checks::unsettled)?;
    checks::claims_hold(world)?;
    let host = world.members()[0];
    world.must_succeed(host, Command::Read("before"), SETTLING_MAX)?;
    world.must_succeed(host, Command::Write("after"), SETTLING_MAX)?;
    if world.members().len() >= 3 && world.rng.chance(300) { lose_a_majority(world) } else { Ok(()) }
}

/// A majority dies for good while one of its members is leaving. The survivors must be able to go on.
fn lose_a_majority(world: &mut World) -> Result<(), String> {
    let mut dead = world.members();
    world.rng.shuffle(&mut dead);
    let survivor = dead.split_off(dead.len() / 2 + 1)[0];
    let (leaving, issued) = (vec![dead[0]], Issued::Keep);
    let command = if world.rng.chance(500) {
        Command::Remove(leaving, issued)
    } else {
        Command::Leave(leaving, issued)
    };
    let lifetime = Duration::from_millis(world.rng.below(1_200));
    world.start_command(survivor, command, Some(lifetime));
    world.run_for(lifetime)?;
    dead.iter().for_each(|host| world.crash(*host, None));
    let stall = Duration::from_secs(world.rng.between(8, 60));
    world.run_for(stall)?;
    world.checks.on_forced_removal();
    if world.rng.chance(400) {
        // The removal must also survive its command, and a cancellation.
        let lifetime = Duration::from_millis(world.rng.below(2_500));
        world.start_command(survivor, Command::GiveUp(dead.clone()), Some(lifetime));
        world.run_for(lifetime)?;
        world.start_command(survivor, Command::Cancel, Some(Duration::from_secs(3)));
        world.run_for(Duration::from_secs(3))?;
    }
    world.run_for(REQUEST_LIFETIME / 2)?;
    if !world.checks.has_given_up() {
        world.must_succeed(survivor, Command::GiveUp(dead), FORCING_MAX)?;
    }
    world.run_until(SETTLING_MAX, checks::unsettled)?;
    world.must_succeed(survivor, Command::Write("at last"), SETTLING_MAX)
}
