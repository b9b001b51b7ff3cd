//! Placement benchmarks: balance, data movement, and the time to build a ring and look up replicas.
//!
//! `cargo bench --bench ring` first compares the balance and movement of our placement with a baseline, a
//! virtual-node ring with the same load cap. It then times building and lookups.

#[path = "../support/ring.rs"]
pub mod support;

use std::hint::black_box;
use std::time::{Duration, Instant};

use starling::protocol::ring::{Replicas, Ring, RingMember, SLOTS, Slot};
use support::{equal, members, movement, overload};
use xxhash_rust::xxh3::xxh3_64;

/// The baseline: 64 virtual nodes per member on a hash ring. Each slot walks clockwise from its start and
/// takes the first N distinct members that are below the cap. Supports only equal members in one zone, which
/// is all this comparison needs.
struct VirtualNodes {
    replicas: Vec<[usize; 3]>,
    loads: Vec<u32>,
}

impl VirtualNodes {
    const TOKENS: u64 = 64;

    /// `cap` is the maximum load per member.
    fn build(members: &[RingMember], cap: u32) -> VirtualNodes {
        let token = |place: u64, number: u64| xxh3_64(&[place.to_le_bytes(), number.to_le_bytes()].concat());
        let tokens_of = |index: usize| {
            (0..Self::TOKENS).map(move |number| (token(members[index].place.0, number), index))
        };
        let mut tokens: Vec<(u64, usize)> = (0..members.len()).flat_map(tokens_of).collect();
        tokens.sort_unstable();
        let mut order: Vec<Slot> = Slot::all().collect();
        order.sort_by_key(|slot| xxh3_64(&slot.get().to_le_bytes()));
        let mut ring = VirtualNodes {
            replicas: vec![[usize::MAX; 3]; usize::from(SLOTS)],
            loads: vec![0; members.len()],
        };
        for slot in order {
            let start = tokens.partition_point(|(position, _)| *position < u64::from(slot.get()) << 50);
            let clockwise = tokens[start..].iter().chain(&tokens[..start]).map(|(_, member)| *member);
            let mut chosen = Vec::new();
            // Go round twice, the second time ignoring the cap in case every member is full.
            for (step, member) in clockwise.clone().chain(clockwise).enumerate() {
                if (ring.loads[member] < cap || step >= tokens.len()) && !chosen.contains(&member) {
                    chosen.push(member);
                }
                if chosen.len() == 3 {
                    break;
                }
            }
            chosen.iter().for_each(|member| ring.loads[*member] += 1);
            ring.replicas[slot.index()].copy_from_slice(&chosen);
        }
        ring
    }

    fn overload(&self) -> f64 {
        let fair = 3.0 * f64::from(SLOTS) / self.loads.len() as f64;
        self.loads.iter().map(|load| f64::from(*load) / fair).fold(0.0, f64::max)
    }

    /// The movement to `after`, which has one more member at the end of the list.
    fn movement(&self, after: &VirtualNodes) -> f64 {
        let pairs = self.replicas.iter().zip(&after.replicas);
        let gained: usize =
            pairs.map(|(before, after)| after.iter().filter(|member| !before.contains(member)).count()).sum();
        gained as f64 * after.loads.len() as f64 / (3.0 * f64::from(SLOTS))
    }
}

/// Prints balance and movement of both placements, averaged over several memberships.
fn compare() {
    println!("{:<8}{:>12}{:>12}{:>16}{:>16}", "nodes", "ours max", "ours moves", "vnodes max", "vnodes move");
    for count in [5, 10, 30, 100, 1_000] {
        let families = if count == 1_000 { 2 } else { 5 };
        let (mut ours, mut control) = ((0.0, 0.0), (0.0, 0.0));
        for family in 0..families {
            let all = equal(count + 1, family);
            let rest = &all[..all.len() - 1];
            let (with, without) = (Ring::build(&all, Replicas::THREE), Ring::build(rest, Replicas::THREE));
            ours = (overload(&without).max(ours.0), ours.1 + movement(&without, &with) / families as f64);
            let cap = |ring: &Ring| ring.load_max(rest[0].node);
            let (with, without) =
                (VirtualNodes::build(&all, cap(&with)), VirtualNodes::build(rest, cap(&without)));
            control =
                (without.overload().max(control.0), control.1 + without.movement(&with) / families as f64);
        }
        println!("{count:<8}{:>12.3}{:>12.3}{:>16.3}{:>16.3}", ours.0, ours.1, control.0, control.1);
    }
}

/// Prints the median and the range of the time per call, over several samples of `calls` calls.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn time<T>(name: &str, calls: u32, mut call: impl FnMut() -> T) {
    let mut samples: [Duration; 21] = std::array::from_fn(|_| {
        let started = Instant::now();
        (0..calls).for_each(|_| drop(black_box(call())));
        started.elapsed() / calls
    });
    samples.sort_unstable();
    let [fastest, .., slowest] = samples;
    println!("{name}: {:.1?} ({fastest:.1?} to {slowest:.1?})", samples[samples.len() / 2]);
}

fn main() {
    compare();
    for count in [3, 10, 100, 1_000] {
        let all = equal(count, 1);
        time(&format!("build, {count} members"), 5, || Ring::build(black_box(&all), Replicas::THREE));
    }
    for zones in [2, 3, 5] {
        let all = members(1_000, 1, |_, rng| (rng.below(zones), 1 + rng.below(4) as u16));
        let name = format!("build, 1000 weighted members in {zones} zones");
        time(&name, 5, || Ring::build(black_box(&all), Replicas::THREE));
    }
    let ring = Ring::build(&equal(1_000, 1), Replicas::THREE);
    let keys: Vec<String> = (0..1_024).map(|number| format!("user:{number:016}")).collect();
    let mut keys = keys.iter().cycle();
    time("replicas of a key", 1_000_000, || keys.next().map(|key| ring.replicas_of_key(key.as_bytes())[0]));
    let mut slots = Slot::all().cycle();
    time("preference list, 1000 members", 1_000, || slots.next().map(|slot| ring.preference(slot)));
}
