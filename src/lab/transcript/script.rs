//! The scenario of a saved session. It expects only those results that the simulator reproduces with other seeds,
//! timings and coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_scenario::Scenario;
use starling_sim::{Recording, run_scenario};
use starling_text::counted;

use super::Start;
use super::request::word;

pub(super) const TITLE: &str = "# A session in the lab\n";

/// A step after a shorter pause starts with `then`.
const PAUSE_MIN: Duration = Duration::from_millis(300);

/// For each simulation, the seconds that are added to every pause. Real nodes take up to 2 s longer to reconnect. The
/// index is the seed, and also chooses the replica that coordinates a request.
const TRIALS: [f64; 9] = [0.0, 0.0, 0.0, -2.0, -2.0, -2.0, 2.0, 2.0, 2.0];

#[derive(Default)]
pub(super) struct Step {
    pub(super) pause: Duration,
    pub(super) took: Duration,
    /// The command as it was typed, and its result.
    pub(super) typed: String,
    pub(super) printed: String,
    /// The command in the scenario's syntax.
    pub(super) text: String,
    pub(super) key: Option<Bytes>,
    pub(super) new_node: Option<NodeId>,
    /// For each part of the result, the expectations that have held so far, strongest first.
    pub(super) expectations: Vec<Vec<String>>,
    pub(super) is_unstable: bool,
    /// Why the scenario has only a comment in place of this step.
    pub(super) left_out: Option<String>,
}

pub(super) struct Script<'a> {
    start: &'a Start,
    steps: Vec<Step>,
    /// Differences from the session that concern no single step.
    notes: BTreeSet<String>,
}

/// A script as text.
#[derive(Default)]
struct Rendering {
    lines: Vec<String>,
    /// By line number: the index of the step, and the expectation if the line is one.
    sources: BTreeMap<usize, (usize, Option<String>)>,
}

impl Script<'_> {
    pub(super) fn new(start: &Start, steps: Vec<Step>) -> Script<'_> {
        let mut script = Script { start, steps, notes: BTreeSet::new() };
        if start.has_data {
            script.notes.insert("left out: the data that the lab had at its start".to_owned());
        }
        script
    }

    /// Leaves out the steps that do not parse, and the expectations that are not stable.
    pub(super) fn check(&mut self) -> Result<(), String> {
        for (trial, shift) in TRIALS.into_iter().enumerate() {
            let (scenario, rendering) = self.parse(shift)?;
            let scenario = Scenario { first_replica: trial, ..scenario };
            let outcome = run_scenario(&scenario, trial as u64, Recording::Nothing, &mut |_| {});
            for failure in &outcome.failures {
                let line =
                    failure.strip_prefix("line ").and_then(|rest| rest.split(':').next()?.parse().ok());
                match line.and_then(|line| rendering.sources.get(&line)) {
                    Some((step, Some(expectation))) => self.drop_expectation(*step, expectation),
                    _ => {
                        self.notes.insert(format!("the simulator stops: {}", super::one_line(failure)));
                    }
                }
            }
            if !outcome.violations.is_empty() {
                self.notes.insert("the simulator's checkers report a violation in some runs".to_owned());
            }
        }
        Ok(())
    }

    fn parse(&mut self, shift: f64) -> Result<(Scenario, Rendering), String> {
        loop {
            if self.counts().0 == 0 {
                return Err("no command so far can be a step; try a request or a fault first".to_owned());
            }
            let rendering = self.render(shift, usize::MAX);
            match Scenario::parse(&rendering.lines.join("\n")) {
                Ok(scenario) => return Ok((scenario, rendering)),
                Err(error) => match rendering.sources.get(&error.line) {
                    Some((step, Some(expectation))) => self.drop_expectation(*step, expectation),
                    Some((step, None)) => self.steps[*step].left_out = Some(error.message),
                    None => return Err(error.message),
                },
            }
        }
    }

    fn drop_expectation(&mut self, step: usize, expectation: &str) {
        let step = &mut self.steps[step];
        step.expectations.iter_mut().for_each(|part| part.retain(|other| other != expectation));
        step.is_unstable = step.expectations.iter().any(Vec::is_empty);
    }

    pub(super) fn text(&self) -> String {
        self.render(0.0, 1).lines.join("\n") + "\n"
    }

    /// The numbers of steps and of expectations.
    pub(super) fn counts(&self) -> (usize, usize) {
        (
            self.kept().count(),
            self.kept().flat_map(|step| &step.expectations).filter(|part| !part.is_empty()).count(),
        )
    }

    /// The messages that name the omitted commands and the unchecked results.
    pub(super) fn omissions(&self) -> Vec<String> {
        let left_out = self.steps.iter().filter_map(Step::omission);
        let unstable = Vec::from_iter(
            self.kept().filter(|step| step.is_unstable).map(|step| format!("`{}`", step.typed)),
        );
        let unstable = (!unstable.is_empty()).then(|| {
            let count = counted(unstable.len(), "result");
            format!(
                "not checked: {count} that may depend on timing or on other clients: {}",
                unstable.join(", ")
            )
        });
        left_out.chain(self.notes.iter().cloned()).chain(unstable).collect()
    }

    fn kept(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.left_out.is_none())
    }

    fn header(&self) -> Vec<String> {
        let mut lines = vec![TITLE.trim_end().to_owned(), "#".to_owned()];
        lines.push("# Each comment says what the lab printed. A value that was written again ends in ~2, ~3 and so on.".to_owned());
        lines.extend(self.notes.iter().map(|note| format!("# {note}.")));
        lines.push(String::new());
        lines.extend(self.start.header.iter().cloned());
        let ids = self.start.ids.iter().chain(self.kept().flat_map(|step| &step.new_node));
        lines.push(format!("ids {}", Vec::from_iter(ids.map(NodeId::to_string)).join(" ")));
        let mut seen = BTreeSet::new();
        for key in self.kept().filter_map(|step| step.key.as_ref()).filter(|key| seen.insert(*key)) {
            let replicas = self.start.view.ring().replicas_of(Slot::of_key(key));
            let names = Vec::from_iter(replicas.iter().map(|node| self.start.names[node].as_str()));
            lines.extend(word(key).map(|key| format!("key {key} owned by {}", names.join(","))));
        }
        lines.push(String::new());
        lines
    }

    fn render(&self, shift: f64, expectations_max: usize) -> Rendering {
        let mut text = Rendering { lines: self.header(), ..Rendering::default() };
        let (mut clock, mut pause) = (Duration::ZERO, Duration::from_secs(1));
        for (index, step) in self.steps.iter().enumerate() {
            pause += match step.pause {
                short if short < PAUSE_MIN => short,
                long => Duration::from_secs_f64((long.as_secs_f64() + shift).max(0.0)),
            };
            if let Some(omission) = step.omission() {
                text.lines.push(format!("# {omission}."));
                pause += step.took;
                continue;
            }
            // A pause must not shrink if the steps before it take longer on another machine.
            let start = match pause < PAUSE_MIN {
                true => "then".to_owned(),
                false => format!("at {:.1}s", (clock + pause).as_secs_f64()),
            };
            clock += std::mem::take(&mut pause) + step.took * 3 / 2 + Duration::from_millis(150);
            let note = if step.is_unstable { " (not checked, because it may vary)" } else { "" };
            text.lines.extend([
                format!("# The lab printed: {}{note}", step.printed),
                format!("{start:<9} {}", step.text),
            ]);
            text.sources.insert(text.lines.len(), (index, None));
            for expectation in step.expectations.iter().flat_map(|part| part.iter().take(expectations_max)) {
                text.lines.push(format!("{:<9} expect {expectation}", ""));
                text.sources.insert(text.lines.len(), (index, Some(expectation.clone())));
            }
        }
        text
    }
}

impl Step {
    fn omission(&self) -> Option<String> {
        Some(format!("left out: `{}`: {}", self.typed, self.left_out.as_ref()?))
    }
}
