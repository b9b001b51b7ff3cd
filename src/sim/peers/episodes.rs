//! The faults and commands of a seed. Most are random. The others make operators disagree about one peer.

use std::time::Duration;

use starling_admin::Issued;
use starling_core::ring::replicas::Replicas;

use super::commands::Command;
use super::world::{World, pause, random_key};

/// Long enough for the nodes to detect a partition, or for a ring change.
const STEP: Duration = Duration::from_secs(9);

pub(super) fn run_any(world: &mut World) -> Result<(), String> {
    let mut members = world.members();
    world.rng.shuffle(&mut members);
    let spare = (0..world.peers.len()).find(|host| !world.peers[*host].is_invited);
    match (world.rng.index(20), &members[..], spare) {
        (0 | 1, &[cut_off, other, _, ..], Some(spare)) => {
            disagree_on_a_newcomer(world, [cut_off, other], spare)
        }
        (2 | 3, &[rotating, removed, other, _, _, ..], _) => {
            rotate_on_both_sides(world, [rotating, removed], other)
        }
        (4, &[one, other, ..], _) => {
            world.start_command(one, Command::Remove(vec![other], Issued::Keep), None);
            step(world, other, Command::Remove(vec![one], Issued::Keep))
        }
        (5, &[one, other, ..], _) => {
            let lifetime = Duration::from_millis(world.rng.between(200, 1_200));
            world.start_command(one, Command::Remove(vec![other], Issued::Keep), Some(lifetime));
            world.run_for(lifetime)?;
            step(world, one, Command::Cancel)
        }
        _ => random_round(world),
    }
}

fn step(world: &mut World, host: usize, command: Command) -> Result<(), String> {
    world.start_command(host, command, None);
    let span = if world.rng.chance(800) { STEP } else { pause(&mut world.rng) };
    world.run_for(span)
}

fn cut_off(world: &mut World, hosts: &[usize]) {
    world.set_sides((0..world.peers.len()).map(|host| hosts.contains(&host)).collect());
}

/// One side admits a newcomer, and the other shuts it out.
fn disagree_on_a_newcomer(
    world: &mut World,
    [alone, other]: [usize; 2],
    newcomer: usize,
) -> Result<(), String> {
    world.set_sides(Vec::new());
    (world.peers[newcomer].is_invited, world.peers[newcomer].host.config.joins) = (true, false);
    step(world, other, Command::Invite(newcomer, world.peers[newcomer].key))?;
    cut_off(world, &[alone]);
    step(world, other, Command::Add(newcomer))?;
    step(world, alone, Command::Remove(vec![newcomer], Issued::Keep))?;
    step(world, alone, Command::RevokePeer(newcomer))
}

/// Both sides rotate the CA, and the larger one first removes a peer of the other.
fn rotate_on_both_sides(world: &mut World, small_side: [usize; 2], other: usize) -> Result<(), String> {
    world.start_command(small_side[0], Command::RotateCa, None);
    let span = Duration::from_millis(world.rng.below(150));
    world.run_for(span)?;
    cut_off(world, &small_side);
    step(world, small_side[0], Command::RotateCa)?;
    step(world, other, Command::Remove(vec![small_side[1]], Issued::Keep))?;
    step(world, other, Command::RotateCa)
}

fn random_round(world: &mut World) -> Result<(), String> {
    match world.rng.index(10) {
        0..3 => partition(world),
        3 | 4 => world.set_sides(Vec::new()),
        5 => {
            let (host, down) = (world.rng.index(world.peers.len()), pause(&mut world.rng));
            world.crash(host, Some(down));
        }
        _ => {}
    }
    let span = pause(&mut world.rng);
    world.run_for(span)?;
    for _ in 0..world.rng.between(1, 3) {
        let (host, command) = (any_running(world), draw_command(world));
        let lifetime = world.rng.chance(200).then(|| Duration::from_millis(world.rng.below(3_000)));
        world.start_command(host, command, lifetime);
    }
    let span = pause(&mut world.rng);
    world.run_for(span)
}

fn partition(world: &mut World) {
    let share = [200, 400][world.rng.index(2)];
    let sides = (0..world.peers.len()).map(|_| world.rng.chance(share)).collect();
    world.set_sides(sides);
}

fn any_running(world: &mut World) -> usize {
    let running =
        Vec::from_iter((0..world.peers.len()).filter(|host| world.peers[*host].host.is_listening()));
    world.rng.pick(&running).copied().unwrap_or(0)
}

fn draw_command(world: &mut World) -> Command {
    let invited = Vec::from_iter((0..world.peers.len()).filter(|host| world.peers[*host].is_invited));
    let spare = (0..world.peers.len()).find(|host| !world.peers[*host].is_invited);
    let (seconds, tokens, rng) = (world.true_seconds(), &world.tokens, &mut world.rng);
    let [one, other] = [(); 2].map(|()| invited[rng.index(invited.len())]);
    // Newcomers are the peers about which the members disagree most.
    let recent = invited[invited.len() - 1 - rng.index(2)];
    let hosts = if rng.chance(800) || one == other { vec![one] } else { vec![one, other] };
    let issued = [Issued::Keep, Issued::Keep, Issued::Revoke][rng.index(3)];
    match (rng.index(26), spare) {
        (0..5, Some(spare)) => {
            world.peers[spare].is_invited = true;
            Command::Invite(spare, world.peers[spare].key)
        }
        (..7, _) => Command::Add(recent),
        (7, _) => Command::Leave(hosts, issued),
        (8..12, _) => Command::Remove(hosts, issued),
        (12, _) => Command::Remove(vec![recent], issued),
        (13, _) => Command::RevokePeer(recent),
        (14, _) => Command::Replace([one, recent], issued),
        (15, _) => Command::Replicas(Replicas::new([1, 2, 3, 5][rng.index(4)]).unwrap_or_default()),
        (16..18, _) => Command::Cancel,
        (18..22, _) => Command::RotateCa,
        (22..24, _) if let Some(token) = rng.pick(tokens) => Command::RevokeToken(*token),
        _ => {
            let (token, ttl) = (random_key(rng), [5, 30, 600][rng.index(3)]);
            world.tokens.push(token);
            Command::CreateToken(token, seconds + ttl)
        }
    }
}
