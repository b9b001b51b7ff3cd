//! The schedule of `starling lab --chaos`: an endless sequence of lab commands, determined by a seed.
//!
//! Each round starts a client fault, adds one of [soak's faults](ScheduledFault), and then undoes both:
//!
//! ```text
//! lose-reply 20% ├────────────────────────┤ heal        delay-reply 300ms 30% ├───────
//!        kill n2       ├──────────────────┤ restart n2
//! ```

use std::time::Duration;

use starling_core::rng::Rng;
use starling_core::wire::client::ClientFault;
use starling_scenario::command::{FaultChange, Links};

use super::fault::{Fault, FaultKind, ScheduledFault};
use crate::cluster::client_faults::command::{Rule, Writes};

/// The faults that destroy no data and change no addresses.
const KINDS: [FaultKind; 6] =
    [FaultKind::Kill, FaultKind::Pause, FaultKind::Cut, FaultKind::OneWay, FaultKind::Delay, FaultKind::Loss];

/// Soak's times are capped, because a test suite may be over in seconds.
const WAIT_MAX: Duration = Duration::from_secs(1);
const SPAN_MAX: Duration = Duration::from_secs(5);

/// The time between rounds. Nodes take up to 2 s to reconnect.
const QUIET: Duration = Duration::from_secs(2);

/// A lab command, and when to run it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time since the start of the schedule.
    pub at: Duration,
    pub command: String,
}

/// The schedule for these nodes. Its first step, at time zero, starts losing replies.
pub fn schedule(seed: u64, nodes: Vec<String>) -> impl Iterator<Item = Step> + Send {
    let (mut rng, mut at) = (Rng::from_number(seed), Duration::ZERO);
    std::iter::repeat_with(move || {
        let rule = client_fault(at.is_zero(), &mut rng);
        let mut steps = vec![Step { at, command: rule.to_string() }];
        if let Some(ScheduledFault { wait, fault, span }) = ScheduledFault::draw(&KINDS, &nodes, &mut rng) {
            let (begin, end) = commands(&fault);
            at += wait.min(WAIT_MAX);
            steps.push(Step { at, command: begin });
            at += span.min(SPAN_MAX);
            steps.extend(end.map(|command| Step { at, command }));
        }
        steps.push(Step { at, command: "heal".to_owned() });
        at += QUIET;
        steps
    })
    .flatten()
}

fn client_fault(is_first: bool, rng: &mut Rng) -> Rule {
    let fault = match if is_first { 0 } else { rng.below(4) } {
        0 | 1 => ClientFault::LoseReply,
        2 => ClientFault::LoseRequest,
        _ => ClientFault::DelayReply { millis: [100, 500, 2_000][rng.index(3)] },
    };
    let per_mille = [100, 200, 300][rng.index(3)];
    Rule { fault, writes: Writes::Share { per_mille, seed: rng.between(1, 999) } }
}

/// The command that injects a fault, and the command that ends it if `heal` does not.
fn commands(fault: &Fault) -> (String, Option<String>) {
    match fault {
        Fault::Kill(nodes, _) => {
            (format!("kill {}", nodes.join(",")), Some(format!("restart {}", nodes.join(","))))
        }
        Fault::Pause(nodes) => {
            (format!("pause {}", nodes.join(",")), Some(format!("resume {}", nodes.join(","))))
        }
        Fault::Links(_, links, change) => {
            let change = match change {
                FaultChange::Cut => "cut".to_owned(),
                FaultChange::Delay { mean_ms, jitter_ms } => format!("delay {mean_ms}ms {jitter_ms}ms"),
                FaultChange::Loss(share) => format!("loss {}%", share / 10),
                FaultChange::Duplicate(share) => format!("duplicate {}%", share / 10),
                FaultChange::Reorder(share) => format!("reorder {}%", share / 10),
            };
            let Links::Between { from, to, both } = links else { return (change, None) };
            let arrow = if *both { "<>" } else { ">" };
            (format!("{change} {} {arrow} {}", from.join(","), to.join(",")), None)
        }
        Fault::Stop(_) | Fault::Wipe(_) | Fault::Add | Fault::Leave(_) | Fault::Replace(_) => {
            unreachable!("{fault} is not among the kinds that are drawn")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_scenario::command::Command;

    use super::*;

    fn names(count: u64) -> Vec<String> {
        (1..=count).map(|number| format!("n{number}")).collect()
    }

    #[test]
    fn seed_determines_the_schedule() {
        let steps = |seed| Vec::from_iter(schedule(seed, names(5)).take(300));
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
        let verbs = BTreeSet::from_iter(
            steps(7).iter().map(|step| step.command.split(' ').next().unwrap().to_owned()),
        );
        assert_eq!(
            Vec::from_iter(verbs).join(" "),
            "cut delay delay-reply heal kill lose-reply lose-request loss pause restart resume"
        );
    }

    #[test]
    fn schedules_start_at_once_consist_of_valid_commands_and_undo_every_fault() {
        for seed in 0..100 {
            let nodes = names(1 + seed % 7);
            let steps = Vec::from_iter(schedule(seed, nodes.clone()).take(100));
            assert!(steps[0].at.is_zero() && steps[0].command.starts_with("lose-reply"), "{steps:?}");
            assert!(steps[1].at <= WAIT_MAX && steps.is_sorted_by_key(|step| step.at), "{steps:?}");
            let mut down = Vec::new();
            for step in steps {
                let words = starling_text::words::split(&step.command).unwrap();
                if let Some(rule) = Rule::parse(&words) {
                    assert!(!rule.unwrap().is_off());
                    continue;
                }
                match Command::parse(&words, &nodes).unwrap().unwrap() {
                    Command::Kill(names) | Command::Pause(names) => down = names,
                    Command::Restart(names) | Command::Resume(names) => {
                        assert_eq!(names, std::mem::take(&mut down));
                    }
                    Command::Heal | Command::Fault(..) => assert!(down.is_empty()),
                    other => panic!("{other:?} might lose data"),
                }
            }
        }
    }
}
