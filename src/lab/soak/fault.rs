//! Generates a soak's faults from its seed: which fault comes next, on which nodes, and for how long.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use starling_core::rng::Rng;
use starling_scenario::command::{FaultChange, Links};
use starling_scenario::link_faults::LinkFaults;

/// A kind of fault, as the command line names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// SIGKILL, sometimes again while the node starts.
    Kill,
    /// A graceful shutdown.
    Stop,
    /// SIGSTOP.
    Pause,
    /// A partition into two groups.
    Cut,
    /// A one-way partition: a node cannot send or cannot receive, or one link works in only one direction.
    OneWay,
    /// Datagrams arrive late.
    Delay,
    /// Datagrams are lost.
    Loss,
    /// SIGKILL, followed by the loss of the disk.
    Wipe,
    /// A node joins, leaves or is replaced.
    Members,
}

impl FaultKind {
    /// Every kind of fault.
    pub const ALL: [FaultKind; 9] = [
        FaultKind::Kill,
        FaultKind::Stop,
        FaultKind::Pause,
        FaultKind::Cut,
        FaultKind::OneWay,
        FaultKind::Delay,
        FaultKind::Loss,
        FaultKind::Wipe,
        FaultKind::Members,
    ];

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Stop => "stop",
            FaultKind::Pause => "pause",
            FaultKind::Cut => "cut",
            FaultKind::OneWay => "oneway",
            FaultKind::Delay => "delay",
            FaultKind::Loss => "loss",
            FaultKind::Wipe => "wipe",
            FaultKind::Members => "members",
        }
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultKind, String> {
        let known = || FaultKind::ALL.map(FaultKind::name).join(", ");
        FaultKind::ALL
            .into_iter()
            .find(|kind| kind.name() == text)
            .ok_or_else(|| format!("unknown fault {text:?}; expected one of {}", known()))
    }
}

/// A fault with its start and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The time since the start of the previous fault.
    pub wait: Duration,
    pub fault: Fault,
    /// How long it lasts; for a stopped node, how long it stays down.
    pub span: Duration,
}

/// A fault with its nodes or links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills these nodes. If a duration is given, kills them again that long after they are restarted.
    Kill(Vec<String>, Option<Duration>),
    /// Stops these nodes gracefully.
    Stop(Vec<String>),
    /// Pauses these nodes.
    Pause(Vec<String>),
    /// Kills this node and deletes its data.
    Wipe(String),
    /// Adds a new node.
    Add,
    /// Decommissions this member.
    Leave(String),
    /// Replaces this member with a new node.
    Replace(String),
    /// Injects a fault on these links.
    Links(FaultKind, Links, FaultChange),
}

impl Fault {
    #[must_use]
    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Kill(..) => FaultKind::Kill,
            Fault::Stop(_) => FaultKind::Stop,
            Fault::Pause(_) => FaultKind::Pause,
            Fault::Wipe(_) => FaultKind::Wipe,
            Fault::Add | Fault::Leave(_) | Fault::Replace(_) => FaultKind::Members,
            Fault::Links(kind, ..) => *kind,
        }
    }

    /// If this is a link fault, adds it to `faults`.
    pub fn add_to(&self, faults: &mut LinkFaults, nodes: &[String]) {
        if let Fault::Links(_, links, change) = self {
            faults.change(links, *change, nodes);
        }
    }
}

impl ScheduledFault {
    /// Picks the next fault at random. Returns `None` if `kinds` is empty.
    pub fn draw(kinds: &[FaultKind], nodes: &[String], rng: &mut Rng) -> Option<ScheduledFault> {
        // Faults come in bursts with quiet times between them, so that nodes are also hit while they recover.
        let wait = if rng.chance(400) { rng.between(50, 500) } else { rng.between(500, 4_000) };
        let span = if rng.chance(300) { rng.between(100, 800) } else { rng.between(800, 10_000) };
        let mut order = nodes.to_vec();
        rng.shuffle(&mut order);
        let kind = *rng.pick(kinds)?;
        // A partition needs two nodes.
        let can_cut = nodes.len() > 1;
        // A wipe needs three nodes. With only two replicas, a write that was committed while one of them was
        // down may have a single copy, which the wipe would destroy.
        let can_wipe = nodes.len() > 2;
        let fault = match kind {
            FaultKind::Kill => {
                let again = rng.chance(300).then(|| Duration::from_millis(rng.between(1, 300)));
                Fault::Kill(some(order, rng), again)
            }
            FaultKind::Stop => Fault::Stop(some(order, rng)),
            FaultKind::Pause => Fault::Pause(some(order, rng)),
            FaultKind::Cut if can_cut => {
                let other = order.split_off(rng.between(1, nodes.len() as u64 - 1) as usize);
                Fault::Links(kind, Links::Between { from: order, to: other, both: true }, FaultChange::Cut)
            }
            FaultKind::OneWay if can_cut => {
                let mut others = order.split_off(1);
                if rng.chance(300) {
                    others.truncate(1);
                }
                let (from, to) = if rng.chance(500) { (order, others) } else { (others, order) };
                Fault::Links(kind, Links::Between { from, to, both: false }, FaultChange::Cut)
            }
            FaultKind::Delay => {
                let mean_ms = [5, 50, 200, 1_000][rng.index(4)];
                let change = FaultChange::Delay { mean_ms, jitter_ms: mean_ms / 2 };
                Fault::Links(kind, links(order, rng), change)
            }
            FaultKind::Loss => {
                let change = FaultChange::Loss([10, 50, 200, 500][rng.index(4)]);
                Fault::Links(kind, links(order, rng), change)
            }
            FaultKind::Members => match rng.below(3) {
                0 => Fault::Add,
                1 => Fault::Leave(order.swap_remove(0)),
                _ => Fault::Replace(order.swap_remove(0)),
            },
            FaultKind::Wipe if can_wipe => Fault::Wipe(order.swap_remove(0)),
            FaultKind::Cut | FaultKind::OneWay | FaultKind::Wipe => Fault::Pause(order),
        };
        Some(ScheduledFault { wait: Duration::from_millis(wait), fault, span: Duration::from_millis(span) })
    }
}

/// Picks the victims: usually one node, sometimes two, and sometimes so many that no majority is left.
/// Without a majority, requests fail, but the cluster must still not lose data.
fn some(mut order: Vec<String>, rng: &mut Rng) -> Vec<String> {
    let count = match rng.below(100) {
        0..60 => 1,
        60..80 => 2,
        _ => rng.between(1, order.len() as u64) as usize,
    };
    order.truncate(count);
    order.sort();
    order
}

/// Picks either all links or the links of one node.
fn links(mut order: Vec<String>, rng: &mut Rng) -> Links {
    if order.len() < 2 || rng.chance(500) {
        return Links::All;
    }
    let others = order.split_off(1);
    Links::Between { from: order, to: others, both: rng.chance(500) }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(nodes, None) => write!(f, "kill {}", nodes.join(",")),
            Fault::Kill(nodes, Some(_)) => write!(f, "kill {}, and again as it starts", nodes.join(",")),
            Fault::Stop(nodes) => write!(f, "stop {}", nodes.join(",")),
            Fault::Pause(nodes) => write!(f, "pause {}", nodes.join(",")),
            Fault::Wipe(node) => write!(f, "wipe {node}"),
            Fault::Add => write!(f, "add a node"),
            Fault::Leave(node) => write!(f, "leave {node}"),
            Fault::Replace(node) => write!(f, "replace {node}"),
            Fault::Links(_, links, change) => {
                match change {
                    FaultChange::Cut => write!(f, "cut")?,
                    FaultChange::Delay { mean_ms, jitter_ms } => write!(f, "delay {mean_ms}±{jitter_ms} ms")?,
                    FaultChange::Loss(share) => write!(f, "loss {}%", share / 10)?,
                    FaultChange::Duplicate(share) => write!(f, "duplicate {}%", share / 10)?,
                    FaultChange::Reorder(share) => write!(f, "reorder {}%", share / 10)?,
                }
                match links {
                    Links::All => write!(f, " everywhere"),
                    Links::Between { from, to, both } => {
                        let arrow = if *both { "<>" } else { ">" };
                        write!(f, " {} {arrow} {}", from.join(","), to.join(","))
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(count: usize) -> Vec<String> {
        (1..=count).map(|number| format!("n{number}")).collect()
    }

    #[test]
    fn same_seed_draws_the_same_faults_of_every_kind() {
        let nodes = names(5);
        let nemesis = |seed| {
            let mut rng = Rng::from_number(seed);
            (0..200)
                .map(|_| ScheduledFault::draw(&FaultKind::ALL, &nodes, &mut rng).unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(nemesis(3), nemesis(3));
        assert_ne!(nemesis(3), nemesis(4));
        let kinds: BTreeSet<FaultKind> = nemesis(3).iter().map(|scheduled| scheduled.fault.kind()).collect();
        assert_eq!(kinds, BTreeSet::from(FaultKind::ALL));
        let dead = |scheduled: &ScheduledFault| match &scheduled.fault {
            Fault::Kill(nodes, _) => nodes.len(),
            _ => 0,
        };
        let sizes: BTreeSet<usize> = nemesis(3).iter().map(dead).collect();
        assert!(
            sizes.contains(&1) && sizes.iter().any(|size| *size >= 3),
            "some kills must hit a majority: {sizes:?}"
        );
        assert!(nemesis(3).iter().any(|scheduled| matches!(scheduled.fault, Fault::Kill(_, Some(_)))));
    }

    #[test]
    fn drawn_faults_name_existing_nodes() {
        for count in 1..8 {
            let nodes = names(count);
            let mut rng = Rng::from_number(count as u64);
            for _ in 0..300 {
                let scheduled = ScheduledFault::draw(&FaultKind::ALL, &nodes, &mut rng).unwrap();
                let named = match &scheduled.fault {
                    Fault::Kill(nodes, _) | Fault::Stop(nodes) | Fault::Pause(nodes) => nodes.clone(),
                    Fault::Wipe(node) | Fault::Leave(node) | Fault::Replace(node) => vec![node.clone()],
                    Fault::Add | Fault::Links(_, Links::All, _) => continue,
                    Fault::Links(_, Links::Between { from, to, .. }, _) => {
                        assert!(
                            !to.is_empty() && from.iter().all(|node| !to.contains(node)),
                            "{scheduled:?}"
                        );
                        [from.as_slice(), to].concat()
                    }
                };
                assert!(!named.is_empty() && named.iter().all(|node| nodes.contains(node)), "{scheduled:?}");
            }
        }
        assert_eq!(ScheduledFault::draw(&[], &names(3), &mut Rng::from_number(1)), None);
    }

    #[test]
    fn kinds_parse_from_their_names() {
        for kind in FaultKind::ALL {
            assert_eq!(kind.name().parse(), Ok(kind));
        }
        assert!("earthquake".parse::<FaultKind>().unwrap_err().contains("kill, stop, pause"));
    }
}
