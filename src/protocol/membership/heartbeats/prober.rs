//! Decides whom to ping and when, and sends the pings.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::config::MembershipConfig;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::Body;

use super::links::Links;
use super::local_health::LocalHealth;
use crate::membership::effect::Effect;
use crate::membership::env::Env;
use crate::membership::table::MemberTable;
use crate::output::Notice;

/// The maximum number of pings per period to unwatched members whose reachability is uncertain. This
/// bounds how fast a node of a large cluster finds its peers again after a partition.
const EXTRA_PINGS_PER_PERIOD: usize = 64;

/// About how many nodes ping a new or returning member per period.
const STAGGERED_PINGS_PER_PERIOD: u32 = 128;

/// With up to this many live members, every member *watches* (regularly pings) every other. Each node's view
/// of reachability, which routes requests, is then complete and at most one period old.
const FULL_MESH_MAX: usize = 8;

/// The maximum number of down members that a node pings every period. The rest are pinged with backoff. This
/// bounds the load on an isolated node with a large member table.
const DOWN_WATCHED_MAX: usize = 32;

/// The maximum number of outstanding pings sent on behalf of other members.
const INDIRECT_PINGS_MAX: usize = 256;

/// A ping sent on behalf of another member.
#[derive(Debug)]
struct IndirectPing {
    number: u64,
    requester: NodeId,
    target: NodeId,
}

/// A node regularly pings a few members, which it is said to *watch*. It pings the other members only when their
/// reachability is in doubt.
#[derive(Debug)]
pub(crate) struct Prober {
    /// Which members this node's pings reach.
    pub(crate) links: Links,
    pub(super) local_health: LocalHealth,
    observers: usize,
    /// The watched members, computed from the member table at `watched_at_version`.
    pub(super) watched: BTreeSet<NodeId>,
    watched_at_version: u64,
    /// Newest first.
    indirect_pings: Vec<IndirectPing>,
    /// How many more pings to unwatched members are allowed in this period.
    extra_pings_left: usize,
}

impl Prober {
    /// Creates a prober whose pings are numbered from `first_number`.
    pub(super) fn new(config: &MembershipConfig, first_number: u64) -> Prober {
        Prober {
            links: Links::new(config.period, config.silence_max, first_number),
            local_health: LocalHealth::new(config.period),
            observers: config.observers.max(1),
            watched: BTreeSet::new(),
            watched_at_version: 0,
            indirect_pings: Vec::new(),
            extra_pings_left: 0,
        }
    }

    /// The members that this node watches. Members are arranged in a circle by hashed id, and each is watched by
    /// its nearest live successors. Down members are watched too, since they may come back, but they do not
    /// count as any member's observers.
    pub(super) fn choose_watched(&self, table: &MemberTable) -> BTreeSet<NodeId> {
        let is_live = |id| !matches!(table.health(id), None | Some(Health::Down | Health::Stopped));
        let live = table.index().live().len() + 1;
        let wanted = if live <= FULL_MESH_MAX { live } else { self.observers };
        let mut watched = BTreeSet::new();
        let (mut live_watched, mut down_watched) = (0, 0);
        for id in table.index().predecessors(table.own().id) {
            if live_watched == wanted {
                break;
            }
            if is_live(id) {
                live_watched += 1;
                watched.insert(id);
            } else if down_watched < DOWN_WATCHED_MAX && table.health(id) == Some(Health::Down) {
                down_watched += 1;
                watched.insert(id);
            }
        }
        watched
    }

    /// Recomputes the watched members if the table has changed.
    pub(crate) fn update_watched(&mut self, now: Moment, table: &mut MemberTable) {
        if self.watched_at_version != table.version() {
            self.watched_at_version = table.version();
            self.watched = self.choose_watched(table);
            for id in table.take_added_or_evicted() {
                if table.get(id).is_some() { self.links.add(id) } else { self.links.remove(id) }
            }
            for &id in &self.watched {
                if !self.links.was_pinged(id) {
                    self.links.probe_soon(now, id);
                }
            }
        }
    }

    fn is_watched(&self, id: NodeId) -> bool {
        self.watched.contains(&id)
    }

    /// Discounts a pause of this process, and becomes more cautious for a while.
    pub(super) fn on_pause(&mut self, pause: Duration) {
        self.links.exclude_pause(pause);
        self.local_health.on_late_wakeup(pause);
    }

    /// Starts a gossip period: renews the budget of extra pings, and updates the local health.
    pub(crate) fn begin_period(&mut self, now: Moment, table: &MemberTable) {
        self.extra_pings_left = EXTRA_PINGS_PER_PERIOD;
        self.local_health.update(now, &self.watched, table, &self.links);
    }

    /// Pings a random unwatched member, so that a broken link is found even if no request uses it. Prefers one whose
    /// clock this node needs, and otherwise picks from `live`.
    pub(crate) fn ping_unwatched(&mut self, live: &[NodeId], env: &mut Env, out: &mut Vec<Effect>) {
        let mut unwatched = env.clock.wanted();
        unwatched.retain(|id| env.table.health(*id) == Some(Health::Alive) && !self.is_watched(*id));
        if unwatched.is_empty() {
            unwatched.extend(live.iter().filter(|id| !self.is_watched(**id)));
        }
        if let Some(&id) = env.rng.pick(&unwatched) {
            self.ping(id, env, out);
        }
    }

    /// Pings a member, and tells it what this node believes about it. Returns the ping's number.
    pub(super) fn ping(&mut self, id: NodeId, env: &Env, out: &mut Vec<Effect>) -> u64 {
        let health = env.table.health(id).unwrap_or(Health::Alive);
        let backs_off = health == Health::Down && !self.is_watched(id);
        let number = self.links.record_ping(env.now.monotonic, id, backs_off);
        let (incarnation, version) = env.table.entry(id).map(|entry| entry.age()).unwrap_or_default();
        env.send(id, Body::Ping { number, incarnation, version, health }, out);
        number
    }

    /// Like [`ping`](Prober::ping), on behalf of `requester`.
    pub(super) fn ping_for(&mut self, requester: NodeId, target: NodeId, env: &Env, out: &mut Vec<Effect>) {
        let number = self.ping(target, env, out);
        self.indirect_pings.truncate(INDIRECT_PINGS_MAX - 1);
        self.indirect_pings.insert(0, IndirectPing { number, requester, target });
    }

    /// The member on whose behalf the acknowledged ping was sent, if any.
    pub(super) fn take_requester(&mut self, from: NodeId, number: u64) -> Option<NodeId> {
        let at = self.indirect_pings.iter().position(|ping| ping.number == number)?;
        let ping = self.indirect_pings.swap_remove(at);
        (ping.target == from).then_some(ping.requester)
    }

    /// Reports a change in a member's health or entry version, and pings the member soon if its reachability may have
    /// changed too.
    pub(crate) fn on_health_changed(
        &mut self,
        id: NodeId,
        before: Option<Health>,
        env: &mut Env,
        out: &mut Vec<Effect>,
    ) {
        let Some(health) = env.table.health(id) else { return };
        if before != Some(health) {
            out.push(Effect::Notice(Notice::Health { member: id, health }));
        }
        let should_probe = match health {
            Health::Alive if env.table.is_large() && !self.is_watched(id) && !self.links.is_reachable(id) => {
                return self.probe_staggered(id, env);
            }
            Health::Alive => !self.links.is_reachable(id),
            // The members that watch a suspect ping it, so that it can refute the suspicion. Other nodes need
            // not add to its load.
            Health::Suspect => self.is_watched(id),
            Health::Down => self.links.is_reachable(id),
            Health::Stopped => false,
        };
        if should_probe {
            self.links.probe_soon(env.now.monotonic, id);
        }
    }

    /// Pings a new or returning member of a large cluster after a random delay, because all other nodes are
    /// about to ping it too. A node that has just started needs many periods to ping everyone, so it relies on
    /// gossip for the members that it has not tried yet.
    fn probe_staggered(&mut self, id: NodeId, env: &mut Env) {
        let at = env.now.monotonic
            + env.period * env.rng.index(env.table.len()) as u32 / STAGGERED_PINGS_PER_PERIOD;
        if self.links.was_pinged(id) {
            self.links.probe_soon(at, id);
        } else {
            self.links.presume_reachable(id, at);
        }
    }

    /// The members to ping now: the watched ones that are due, and as many unwatched ones as this period
    /// still allows.
    pub(super) fn take_due(&mut self, now: Moment, table: &MemberTable) -> Vec<NodeId> {
        let is_due = |id: &NodeId| self.links.next_ping(*id) <= now;
        let mut due: Vec<NodeId> = self.watched.iter().copied().filter(is_due).collect();
        let extras = self.unwatched_unconfirmed(table).take(self.extra_pings_left);
        let extras: Vec<NodeId> = extras.take_while(|(at, _)| *at <= now).map(|(_, id)| id).collect();
        self.extra_pings_left -= extras.len();
        due.extend(extras);
        due
    }

    /// When the next ping or ping timeout is due.
    pub(super) fn next_deadline(&self, table: &MemberTable) -> Moment {
        let extra = self.unwatched_unconfirmed(table).take(self.extra_pings_left.min(1)).map(|(at, _)| at);
        self.watched
            .iter()
            .map(|id| self.links.next_ping(*id))
            .chain(extra)
            .fold(self.links.next_timeout(), Moment::min)
    }

    /// Unwatched members whose reachability is uncertain.
    fn unwatched_unconfirmed(&self, table: &MemberTable) -> impl Iterator<Item = (Moment, NodeId)> {
        self.links.unconfirmed().filter(|(_, id)| {
            !self.is_watched(*id) && table.health(*id).is_some_and(|health| health != Health::Stopped)
        })
    }
}
