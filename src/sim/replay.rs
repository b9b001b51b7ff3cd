//! A simulated run as a series of snapshots, messages and operations, which the lab's web page plays back.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use starling_check::history::{self, Action, Ending, History};
use starling_core::causality::VersionVector;
use starling_core::time::Moment;
use starling_scenario::script::{Step, StepAction};
use starling_scenario::snapshot::{
    Message, Operation, OperationEnding, Placement, ShownOperation, Snapshot, Traffic, Verdict,
};
use starling_scenario::{Outcome, Scenario};

use super::options::{Options, Recording};
use super::world::recorder::Recorder;
use super::world::{self, scenario};

/// The timeline of a seed shows this many operations on the tracked key.
const OPERATIONS_MAX: usize = 5_000;

/// How to record a run.
#[derive(Debug, Default)]
pub struct ReplayOptions {
    /// Lets another thread end the run with an error.
    pub is_cancelled: Arc<AtomicBool>,
    /// Whether to record heartbeats and gossip too.
    pub follows_gossip: bool,
}

/// The cluster from one moment until the next frame.
#[derive(Debug, Serialize)]
pub struct Frame {
    /// Virtual time.
    pub at_us: u64,
    /// The number of scenario steps that have started. The final checks count as a step.
    pub step: usize,
    pub snapshot: Snapshot,
}

/// A fault, a start or a stop.
#[derive(Debug, Serialize)]
pub struct Event {
    at_us: u64,
    pub text: String,
}

/// The part of a run that belongs to one step of a scenario.
#[derive(Debug, Serialize)]
pub struct StepSpan {
    pub from_us: u64,
    pub until_us: u64,
    /// The index of the frame that shows the step's result.
    pub frame: usize,
    /// The index of the step's operation, if it is a request.
    pub operation: Option<usize>,
    /// The step's error, or its unmet expectations.
    pub failures: Vec<String>,
}

/// A recorded run.
#[derive(Debug, Default, Serialize)]
pub struct Replay {
    pub frames: Vec<Frame>,
    /// Indexed by the placement numbers in the frames.
    placements: Vec<Placement>,
    /// The messages about the tracked keys.
    pub messages: Vec<Message>,
    /// Whether the earliest messages were dropped, because there were too many.
    is_truncated: bool,
    pub operations: Vec<ShownOperation>,
    /// For a scenario: the steps that ran, followed by the final checks.
    pub steps: Vec<StepSpan>,
    /// For a scenario: why its last step failed.
    step_error: Option<String>,
    /// For a seed: faults, starts and stops.
    pub events: Vec<Event>,
    /// For a seed: the operations in each second.
    traffic: Vec<Traffic>,
    /// For a seed: the hash of all events.
    trace_hash: Option<String>,
    /// Violated invariants, unmet expectations and steps that failed.
    findings: Vec<String>,
}

impl Replay {
    /// Runs a scenario. The cluster keeps running for `pause` between the last step and the final checks.
    pub fn of_scenario(
        scenario: &Scenario,
        seed: u64,
        pause: Duration,
        options: ReplayOptions,
    ) -> Result<Replay, String> {
        let mut recorder = Recorder::new(options);
        recorder.pause = (!pause.is_zero()).then_some((scenario.steps.len(), pause));
        let client = |step: &Step| match &step.action {
            StepAction::Request(request) => request.client_name().to_owned(),
            StepAction::Command(_) | StepAction::SimFault(_) => String::new(),
        };
        recorder.taps.names.clients = Some(scenario.steps.iter().map(client).collect());
        let (outcome, recorder) = scenario::record(scenario, seed, recorder);
        if let Some((started, error)) = &recorder.error {
            let step = scenario.steps.get(*started).or(scenario.steps.last());
            return Err(format!("line {}: {error}", step.map_or(1, |step| step.line)));
        }
        let steps = step_spans(&recorder, &outcome);
        let replay = Replay::of_recording(recorder, outcome.operations.into_values());
        if replay.frames.is_empty() {
            return Err(outcome.failures.join("; "));
        }
        Ok(Replay {
            steps,
            step_error: outcome.step_error,
            findings: outcome.violations.iter().map(ToString::to_string).chain(outcome.failures).collect(),
            ..replay
        })
    }

    /// Runs a seed and tracks one key.
    pub fn of_seed(options: &Options, key: Bytes, replay_options: ReplayOptions) -> Result<Replay, String> {
        let options = Options { recording: Recording::Faults, ..options.clone() };
        let (report, recorder) = world::record(&options, key.clone(), Recorder::new(replay_options));
        if let Some((_, error)) = recorder.error {
            return Err(error);
        }
        let events = report.timeline.iter().map(|line| {
            // The number of a fault is for shrinking a run, which the page does not do.
            let text = line.text.split_once("  (fault ").map_or(&*line.text, |(text, _)| text);
            Event { at_us: line.at.0, text: format!("{} {text}", line.who).trim_start().to_owned() }
        });
        let operations = report.history.operations.iter().filter(|operation| operation.key == key);
        Ok(Replay {
            events: events.collect(),
            traffic: traffic(&report.history, report.simulated),
            trace_hash: Some(format!("{:016x}", report.trace_hash)),
            findings: report.violations.iter().map(ToString::to_string).collect(),
            ..Replay::of_recording(recorder, operations.take(OPERATIONS_MAX).map(operation_of))
        })
    }

    fn of_recording(mut recorder: Recorder, operations: impl Iterator<Item = Operation>) -> Replay {
        let mut operations =
            Vec::from_iter(operations.map(|operation| ShownOperation::of(operation, &recorder.dots)));
        let keys = recorder.frames.iter_mut().flat_map(|frame| &mut frame.snapshot.keys);
        recorder.dots.number_writes(keys, &mut operations);
        Replay {
            placements: (0..).map_while(|number| recorder.rings.placement(number)).collect(),
            messages: recorder.taps.log.messages(),
            is_truncated: recorder.taps.log.is_truncated(),
            operations,
            frames: recorder.frames,
            ..Replay::default()
        }
    }
}

/// A step lasts until the next one starts. If that is another request and starts at the same moment, the two
/// are concurrent, and the first lasts until its response.
fn step_spans(recorder: &Recorder, outcome: &Outcome) -> Vec<StepSpan> {
    let (frames, starts, operations) = (&recorder.frames, &recorder.step_starts, &outcome.operations);
    let span = |(number, &from_us): (usize, &u64)| {
        let operation = operations.keys().position(|step| *step == number);
        let is_concurrent =
            starts.get(number + 1) == Some(&from_us) && operations.contains_key(&(number + 1));
        let ending = operations.get(&number).and_then(|operation| operation.ending.as_ref());
        let (until_us, frame) = match (ending.filter(|_| is_concurrent), starts.get(number + 1)) {
            (Some(ending), _) => {
                (ending.at_us, frames.iter().rposition(|frame| frame.at_us <= ending.at_us)?)
            }
            (None, Some(&next)) => (next, frames.iter().rposition(|frame| frame.step <= number + 1)?),
            (None, None) => (frames.last()?.at_us, frames.len() - 1),
        };
        let failures = outcome.failures_by_step.get(&number).cloned().unwrap_or_default();
        Some(StepSpan { from_us, until_us, frame, operation, failures })
    };
    starts.iter().enumerate().filter_map(span).collect()
}

/// Converts an operation of a simulated client.
fn operation_of(operation: &history::Operation) -> Operation {
    let request = match &operation.action {
        Action::Write { deletes: true, .. } => "delete".to_owned(),
        Action::Write { id, .. } => format!("put {id}"),
        Action::Read { .. } => "get".to_owned(),
        Action::Compare => "explain".to_owned(),
    };
    let ending = match &operation.ending {
        Ending::Open => None,
        Ending::Committed(_) => Some((Verdict::Ok, "committed".to_owned())),
        Ending::Unknown => Some((Verdict::Unknown, "unknown".to_owned())),
        Ending::NotApplied => Some((Verdict::Failed, "not applied".to_owned())),
        Ending::Unavailable => Some((Verdict::Failed, "unavailable".to_owned())),
        Ending::Equal => Some((Verdict::Ok, "replicas equal".to_owned())),
        Ending::Answered(seen) if seen.values.is_empty() => Some((Verdict::Ok, "no value".to_owned())),
        Ending::Answered(seen) => {
            Some((Verdict::Ok, Vec::from_iter(seen.values.iter().map(|(id, _)| id.to_string())).join(", ")))
        }
    };
    let at_us = operation.ended.0;
    Operation {
        client: format!("c{}", operation.client),
        via: None,
        key: Some(String::from_utf8_lossy(&operation.key).into_owned()),
        request,
        started_us: operation.invoked.0,
        ending: ending.map(|(verdict, response)| OperationEnding {
            at_us,
            verdict,
            response,
            context: VersionVector::new(),
        }),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "runs in .ci/full"]
    fn recording_does_not_change_a_run() {
        for seed in 1..=6 {
            let options = Options { duration: Duration::from_secs(10), ..Options::new(seed) };
            let recorder = Recorder::new(ReplayOptions { follows_gossip: true, ..ReplayOptions::default() });
            let (recorded, recorder) = world::record(&options, "k0".into(), recorder);
            assert!(recorder.frames.len() > 2 && !recorder.taps.log.messages().is_empty());
            assert_eq!(recorded.trace_hash, world::run(&options).trace_hash, "seed {seed}");
        }
    }

    #[test]
    fn frames_show_hints_until_they_are_delivered() {
        let scenario = Scenario::parse(include_str!("../../tests/scenarios/sloppy_quorum.scenario")).unwrap();
        let replay = Replay::of_scenario(&scenario, 1, Duration::ZERO, ReplayOptions::default()).unwrap();
        let held_after = |step: usize| -> Vec<String> {
            let frame = replay.frames.iter().rfind(|frame| frame.step == step).unwrap();
            frame.snapshot.keys[0].held.values().map(|held| held.values().collect()).collect()
        };
        assert_eq!(held_after(0), [""; 5]);
        assert_eq!(held_after(4), ["apple", "milk", "milk", "apple", "apple"]);
        assert_eq!(held_after(9), ["apple", "apple", "apple", "", ""]);
        let read = &replay.operations[replay.steps[4].operation.unwrap()].operation;
        assert_eq!(read.ending.as_ref().unwrap().response, "milk");
        assert_eq!(replay.findings, [""; 0]);
    }

    #[test]
    fn frames_distinguish_departed_nodes_from_down_nodes() {
        use starling_scenario::snapshot::ProcessState::{Down, Left, Running};
        let script = "then leave n1\nthen wait\nthen kill n2\nthen remove n2\nthen wait\nthen wipe n3";
        let replay = Replay::of_scenario(
            &Scenario::parse(script).unwrap(),
            1,
            Duration::ZERO,
            ReplayOptions::default(),
        )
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
        let error = Replay::of_scenario(&scenario, 1, Duration::ZERO, ReplayOptions::default()).unwrap_err();
        assert!(error.starts_with("line 3: the run is too long"), "{error}");
        let cancelled = ReplayOptions { is_cancelled: Arc::new(true.into()), follows_gossip: false };
        assert!(Replay::of_seed(&Options::new(1), "k0".into(), cancelled).unwrap_err().contains("cancelled"));
    }
}
