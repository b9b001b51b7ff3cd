//! A simulated run as a series of snapshots, which the lab's web page plays back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use starling_check::history::{Ending, History};
use starling_check::scenario::Scenario;
use starling_check::snapshot::{Placement, Snapshot, Traffic};
use starling_core::time::Moment;

use super::options::{Options, Recording};
use super::world::recorder::Recorder;
use super::world::{self, scenario};

/// Lets another thread monitor and cancel a run.
#[derive(Debug, Default)]
pub struct Progress {
    /// The virtual time so far.
    pub simulated_ms: AtomicU64,
    /// Ends the run with an error.
    pub is_cancelled: AtomicBool,
}

/// The cluster from one moment until the next frame.
#[derive(Debug, Serialize)]
pub struct Frame {
    /// Virtual time.
    pub at_ms: u64,
    /// The number of scenario steps that have started. The final checks count as a step.
    pub step: usize,
    /// The cluster.
    pub snapshot: Snapshot,
}

/// A message with its virtual time.
#[derive(Debug, Serialize)]
pub struct Event {
    at_ms: u64,
    text: String,
}

/// A recorded run.
#[derive(Debug, Default, Serialize)]
pub struct Replay {
    frames: Vec<Frame>,
    /// Indexed by the placement numbers in the frames.
    placements: Vec<Placement>,
    /// For a scenario: responses and errors, by step index.
    answers: BTreeMap<usize, Event>,
    /// For a seed: faults, starts and stops.
    events: Vec<Event>,
    /// For a seed: the operations in each second.
    traffic: Vec<Traffic>,
    /// Violated invariants, unmet expectations and steps that failed.
    findings: Vec<String>,
}

impl Replay {
    /// Runs a scenario. The cluster keeps running for `pause` between the last step and the final checks.
    pub fn of_scenario(
        scenario: &Scenario,
        seed: u64,
        pause: Duration,
        progress: Arc<Progress>,
    ) -> Result<Replay, String> {
        let mut recorder = Recorder::new(progress);
        recorder.pause = (!pause.is_zero()).then_some((scenario.steps.len(), pause));
        let (outcome, recorder) = scenario::record(scenario, seed, recorder);
        let replay = Replay::of_frames(recorder)?;
        if replay.frames.is_empty() {
            return Err(outcome.failures.join("; "));
        }
        let answer = |(step, (at, text))| (step, Event { at_ms: millis(at), text });
        Ok(Replay {
            answers: outcome.answers.into_iter().map(answer).collect(),
            findings: outcome.violations.iter().map(ToString::to_string).chain(outcome.failures).collect(),
            ..replay
        })
    }

    /// Runs a seed and tracks one key.
    pub fn of_seed(options: &Options, key: Bytes, progress: Arc<Progress>) -> Result<Replay, String> {
        let options = Options { recording: Recording::Faults, ..options.clone() };
        let (report, recorder) = world::record(&options, key, Recorder::new(progress));
        let events = report.timeline.iter().map(|line| Event {
            at_ms: millis(line.at.since(Moment::default())),
            text: format!("{} {}", line.who, line.text).trim_start().to_owned(),
        });
        Ok(Replay {
            events: events.collect(),
            traffic: traffic(&report.history, report.simulated),
            findings: report.violations.iter().map(ToString::to_string).collect(),
            ..Replay::of_frames(recorder)?
        })
    }

    fn of_frames(recorder: Recorder) -> Result<Replay, String> {
        if let Some(error) = recorder.error {
            return Err(error);
        }
        let placements = (0..).map_while(|number| recorder.rings.placement(number)).collect();
        Ok(Replay { frames: recorder.frames, placements, ..Replay::default() })
    }
}

fn traffic(history: &History, span: Duration) -> Vec<Traffic> {
    let mut seconds = vec![Vec::new(); span.as_secs() as usize + 1];
    for operation in &history.operations {
        let is_done = matches!(operation.ending, Ending::Committed(_) | Ending::Answered(_) | Ending::Equal);
        if let Some(second) = seconds.get_mut(operation.ended.since(Moment::default()).as_secs() as usize) {
            second.push(is_done.then(|| operation.ended.since(operation.invoked)));
        }
    }
    seconds.iter().map(|operations| Traffic::of(operations)).collect()
}

pub(super) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recording_does_not_change_a_run() {
        for seed in 1..=6 {
            let options = Options { duration: Duration::from_secs(10), ..Options::new(seed) };
            let (recorded, recorder) = world::record(&options, "k0".into(), Recorder::default());
            assert!(recorder.frames.len() > 2);
            assert_eq!(recorded.trace_hash, world::run(&options).trace_hash, "seed {seed}");
        }
    }

    #[test]
    fn frames_show_hints_until_they_are_delivered() {
        let scenario = Scenario::parse(include_str!("../../tests/scenarios/sloppy_quorum.scenario")).unwrap();
        let replay = Replay::of_scenario(&scenario, 1, Duration::ZERO, Arc::default()).unwrap();
        let held_after = |step: usize| -> Vec<String> {
            let frame = replay.frames.iter().rfind(|frame| frame.step == step).unwrap();
            frame.snapshot.keys[0].held.values().map(|held| held.values().collect()).collect()
        };
        assert_eq!(held_after(0), [""; 5]);
        assert_eq!(held_after(4), ["apple", "milk", "milk", "apple", "apple"]);
        assert_eq!(held_after(9), ["apple", "apple", "apple", "", ""]);
        assert_eq!(replay.answers[&4].text, "milk");
        assert_eq!(replay.findings, [""; 0]);
    }

    #[test]
    fn frames_distinguish_departed_nodes_from_down_nodes() {
        use starling_check::snapshot::ProcessState::{Down, Left, Running};
        let script = "then leave n1\nthen wait\nthen kill n2\nthen remove n2\nthen wait\nthen wipe n3";
        let replay =
            Replay::of_scenario(&Scenario::parse(script).unwrap(), 1, Duration::ZERO, Arc::default())
                .unwrap();
        let nodes = &replay.frames.iter().rfind(|frame| frame.step == 6).unwrap().snapshot.nodes;
        assert_eq!(
            nodes.iter().map(|node| node.process).collect::<Vec<_>>(),
            [Left, Left, Down, Running, Running]
        );
    }

    #[test]
    fn runs_end_when_they_are_too_long_or_cancelled() {
        let scenario = Scenario::parse("nodes 2\nat 1s put k v\nat 700h leave n2\nthen wait").unwrap();
        let error = Replay::of_scenario(&scenario, 1, Duration::ZERO, Arc::default()).unwrap_err();
        assert!(error.contains("too long"), "{error}");
        let cancelled = Arc::new(Progress { is_cancelled: true.into(), ..Progress::default() });
        assert!(Replay::of_seed(&Options::new(1), "k0".into(), cancelled).unwrap_err().contains("cancelled"));
    }
}
