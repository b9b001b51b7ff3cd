//! Client behaviour and node limits for one run.

use std::time::Duration;

use starling_core::config::{GcConfig, HintConfig, Limits, NodeConfig};
use starling_core::rng::Rng;

use super::crowded_slots;

/// Client behaviour and node limits for one run, derived from the seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Profile {
    pub(crate) keys: u32,
    /// The longest pause between two operations.
    pub(crate) think_max: Duration,
    /// How long a client waits for an attempt before retrying.
    pub(crate) attempt: Duration,
    /// How long it waits for an operation in total.
    pub(crate) deadline: Duration,
    /// The maximum number of attempts per operation.
    pub(crate) attempts_max: u32,
    /// The fraction of clients that leave routing to the library. The others send each attempt to a random
    /// member.
    pub(crate) routed_per_mille: u32,
    /// The fraction of operations with a consistency level other than majority.
    pub(crate) odd_level_per_mille: u32,
    /// The fraction of reads that are atomic.
    pub(crate) atomic_per_mille: u32,
    /// The fraction of writes that use a sloppy quorum.
    pub(crate) sloppy_per_mille: u32,
    /// The fraction of writes that have an idempotency key.
    pub(crate) keyed_per_mille: u32,
    /// The fraction of their repetitions that wait for a node to restart.
    pub(crate) late_repeats_per_mille: u32,
    /// Relative frequencies of: read, read-modify-write, blind put, put with an old context, delete, delete
    /// without a context, and put with an invalid context.
    pub(crate) weights: [u64; 7],
    /// The nodes' size limits. Some seeds set them low enough for clients to hit.
    pub(crate) limits: Limits,
    /// The limit on requests in flight per node. Very low for some seeds.
    pub(crate) requests_max: usize,
    /// How long a key must be idle before its tombstone can be garbage-collected. Some seeds use the shortest
    /// time for which retries are still safe.
    pub(crate) gc_rest: Duration,
    /// The limit on hint bytes per node. Very low for some seeds.
    pub(crate) hint_bytes_max: u64,
    /// The deadline, including all retries, for an operation in the core: the majority of nodes that heals
    /// first.
    pub(crate) core_deadline: Duration,
    /// The disks' page size in runs with crowded slots; see [`crowded_slots`](super::crowded_slots).
    pub(crate) page_keys: Option<usize>,
    /// Whether the listing client runs.
    pub(crate) lister: bool,
    /// Whether the TTL client runs.
    pub(crate) expirer: bool,
    /// Whether all clocks but one keep agreeing. If not, expired values may return, so only the TTL client and
    /// the lease clients use TTLs.
    pub(crate) clocks_agree: bool,
    /// Whether the lease clients run.
    pub(crate) lessees: bool,
    /// Whether the counter client runs.
    pub(crate) adder: bool,
    /// Whether the CAS clients run.
    pub(crate) swappers: bool,
    /// Whether the atomic update clients run. They join the CAS clients in half of their runs.
    pub(crate) atomic_clients: bool,
    /// Whether most of their updates only read, so that whole batches change nothing.
    pub(crate) atomic_clients_read: bool,
    /// Whether the watch client runs.
    pub(crate) watcher: bool,
    /// Whether the bulk-insert client runs.
    pub(crate) inserter: bool,
    /// Whether the direct-read client runs.
    pub(crate) direct_reader: bool,
    /// Whether the clients that use all features on shared keys run.
    pub(crate) sharers: bool,
    /// Whether the map clients run.
    pub(crate) map_editors: bool,
    /// Whether the transaction clients run.
    pub(crate) transactors: bool,
    /// Whether the run waits for all tombstones to be garbage-collected, which takes minutes of virtual time.
    pub(crate) awaits_gc_rounds: bool,
    /// Whether the run ends with values that live for hours, and with restarts.
    pub(crate) ends_with_sessions: bool,
    /// Whether faults are aimed at the keys in use.
    pub(crate) is_aimed: bool,
}

/// The fraction of seeds that wait for tombstone GC.
const GC_AWAITED_PER_MILLE: u32 = 100;

/// The fraction of seeds that end with sessions.
const SESSIONS_PER_MILLE: u32 = 150;

/// The fraction of seeds that run the clients of any given feature.
const FEATURE_PER_MILLE: u32 = 150;

/// Selects an independent random stream.
const STREAM: u64 = 0x7265_6170;

impl Profile {
    /// Draws a profile for `clients` clients that start `rate` operations per second in total. Arguments that
    /// are `None` are chosen at random.
    pub(crate) fn draw(rng: &mut Rng, keys: Option<u32>, rate: Option<u32>, clients: u32) -> Profile {
        let attempt = rng.between(200, 1_000);
        // Few keys cause conflicts, while many keys make the replicas differ in many places.
        let most = *rng.pick(&[3, 40, 40, 1_000]).unwrap_or(&40);
        let drawn_keys = rng.between(1, most) as u32;
        let drawn_rate = *rng.pick(&[10, 30, 60, 150]).unwrap_or(&30);
        let rate = u64::from(rate.unwrap_or(drawn_rate).max(1));
        let mut profile = Profile {
            keys: keys.unwrap_or(drawn_keys).max(1),
            // Pauses are uniform, so the mean is half of the longest.
            think_max: Duration::from_micros((2_000_000 * u64::from(clients) / rate).max(2_000)),
            attempt: Duration::from_millis(attempt),
            deadline: Duration::from_millis(attempt * rng.between(1, 5)),
            attempts_max: rng.between(1, 4) as u32,
            routed_per_mille: [0, 300, 1_000][rng.index(3)],
            odd_level_per_mille: [0, 100, 400][rng.index(3)],
            atomic_per_mille: [0, 200, 700][rng.index(3)],
            weights: [
                40,
                rng.between(10, 40),
                rng.between(2, 30),
                rng.between(0, 10),
                rng.between(0, 10),
                if rng.chance(300) { 3 } else { 0 },
                if rng.chance(300) { 3 } else { 0 },
            ],
            limits: Limits::default(),
            requests_max: NODE_REQUESTS_MAX,
            gc_rest: Duration::from_secs([10, 10, 62][rng.index(3)]),
            hint_bytes_max: HintConfig::default().bytes_max,
            core_deadline: CORE_DEADLINE,
            ..Profile::default()
        };
        if rng.chance(150) {
            profile.limits.siblings_max = rng.between(2, 6) as usize;
        }
        if rng.chance(50) {
            profile.limits.record_bytes_max = rng.between(600, 1_500);
        }
        if rng.chance(100) {
            profile.requests_max = rng.between(2, 6) as usize;
        }
        profile.sloppy_per_mille = [0, 100, 500][rng.index(3)];
        if rng.chance(100) {
            profile.hint_bytes_max = rng.between(500, 5_000);
        }
        profile
    }

    /// Adds the choices that use independent random streams, and so do not affect the other draws.
    pub(crate) fn with_own_draws(self, seed: u64) -> Profile {
        let mut rng = Rng::from_number(seed ^ STREAM);
        let awaits_gc_rounds = rng.chance(GC_AWAITED_PER_MILLE);
        let [lister, expirer, adder, swappers, watcher, inserter, direct_reader, sharers] =
            [(); 8].map(|()| rng.chance(FEATURE_PER_MILLE));
        Profile {
            page_keys: crowded_slots::draw(seed),
            lister,
            expirer,
            lessees: rng.chance(FEATURE_PER_MILLE),
            adder,
            swappers,
            atomic_clients: swappers && rng.chance(500),
            watcher,
            inserter,
            direct_reader,
            sharers,
            map_editors: rng.chance(FEATURE_PER_MILLE),
            keyed_per_mille: [0, 0, 100, 500][rng.index(4)],
            ends_with_sessions: rng.chance(SESSIONS_PER_MILLE),
            late_repeats_per_mille: [0, 300][rng.index(2)],
            transactors: rng.chance(FEATURE_PER_MILLE),
            awaits_gc_rounds,
            ..self
        }
    }

    /// Enables most features on a few keys, with quick tombstone GC, for a run with aimed faults.
    pub(crate) fn for_aiming(mut self) -> Profile {
        // More deletes, with and without a context, which also give GC more to do.
        self.weights[4..6].fill(8);
        Profile {
            keys: self.keys.min(12),
            gc_rest: Duration::from_secs(2),
            is_aimed: true,
            lister: true,
            expirer: true,
            adder: true,
            swappers: true,
            watcher: true,
            inserter: true,
            sharers: true,
            map_editors: true,
            transactors: true,
            ..self
        }
    }

    /// Whether any client writes values with a TTL.
    pub(crate) fn has_ttls(&self) -> bool {
        self.expirer
            || self.lessees
            || self.clocks_agree && (self.swappers || self.sharers || self.map_editors || self.transactors)
    }

    /// Resets the node limits to their defaults.
    pub(crate) fn with_default_bounds(self) -> Profile {
        Profile {
            limits: Limits::default(),
            requests_max: NODE_REQUESTS_MAX,
            gc_rest: GcConfig::default().rest,
            hint_bytes_max: HintConfig::default().bytes_max,
            ..self
        }
    }

    /// Applies the limits to a node's configuration.
    pub(crate) fn bound(&self, config: &mut NodeConfig) {
        config.limits = self.limits;
        config.replication.requests_max = self.requests_max;
        config.gc = GcConfig { sweep: Duration::from_secs(120), rest: self.gc_rest };
        config.hints.bytes_max = self.hint_bytes_max;
        config.hints.bytes_per_target_max = self.hint_bytes_max / 2;
    }
}

/// The default deadline of an operation in the healed core.
const CORE_DEADLINE: Duration = Duration::from_secs(5);

/// A node's default limit on requests in flight.
const NODE_REQUESTS_MAX: usize = 4_096;
