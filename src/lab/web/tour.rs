//! A scenario as a guided tour. Its comments are the explanations.

use serde::Serialize;
use starling_check::scenario::Scenario;
use starling_check::scenario::script::{Step, StepAction};

/// The names and texts of the files in `tests/scenarios`.
const SCENARIOS: &[(&str, &str)] = &include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));

/// Header comment lines with these prefixes are metadata, not part of the summary.
const LABELS: [&str; 4] = ["Rule:", "Topic:", "Pattern:", "Fails with planted bugs:"];

/// A scenario with its explanations.
#[derive(Debug, Serialize)]
pub(super) struct Tour {
    title: String,
    summary: String,
    topic: Option<String>,
    patterns: Vec<Pattern>,
    only_in_sim: bool,
    /// The statements before the first step.
    header: Vec<String>,
    steps: Vec<TourStep>,
}

#[derive(Debug, Serialize)]
struct Pattern {
    name: String,
    file: String,
}

#[derive(Debug, Serialize)]
struct TourStep {
    /// The comment right above the step.
    explanation: String,
    /// The step's source line.
    source: String,
    /// The source line without its time and comment.
    command: String,
    key: Option<String>,
    is_request: bool,
}

/// A tour that is embedded in the binary.
#[derive(Serialize)]
pub(super) struct BuiltIn {
    name: &'static str,
    script: &'static str,
    tour: Tour,
}

pub(super) fn built_in() -> Vec<BuiltIn> {
    let tour = |&(name, script)| {
        Some(BuiltIn { name, script, tour: Tour::of(script, &Scenario::parse(script).ok()?) })
    };
    SCENARIOS.iter().filter_map(tour).collect()
}

impl Tour {
    /// The tour of a scenario that was parsed from `text`.
    pub(super) fn of(text: &str, scenario: &Scenario) -> Tour {
        let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
        let top: Vec<&str> = lines.iter().copied().map_while(comment).collect();
        let labelled = |label| top.iter().filter_map(move |line| line.strip_prefix(label)).map(str::trim);
        let is_summary = |line: &&str| !LABELS.iter().any(|label| line.starts_with(label));
        let summary: Vec<&str> = top.iter().copied().skip(1).take_while(is_summary).collect();
        let pattern = |line: &str| {
            let (name, file) = line.rsplit_once(", in ").unwrap_or((line, ""));
            Pattern { name: name.to_owned(), file: file.to_owned() }
        };
        let step = |step: &Step| {
            let mut above: Vec<&str> =
                lines[top.len()..step.line - 1].iter().copied().rev().map_while(comment).collect();
            above.reverse();
            TourStep {
                explanation: above.join(" "),
                source: lines[step.line - 1].to_owned(),
                command: step.text.clone(),
                key: step.action.key().map(str::to_owned),
                is_request: matches!(step.action, StepAction::Request(_)),
            }
        };
        let header = lines.iter().take(scenario.steps.first().map_or(0, |first| first.line - 1));
        Tour {
            title: scenario.title.clone(),
            summary: summary.join(" ").trim().to_owned(),
            topic: labelled("Topic:").next().map(str::to_owned),
            patterns: labelled("Pattern:").map(pattern).collect(),
            only_in_sim: scenario.only_in_sim.is_some(),
            header: header
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .map(|line| (*line).to_owned())
                .collect(),
            steps: scenario.steps.iter().map(step).collect(),
        }
    }
}

fn comment(line: &str) -> Option<&str> {
    line.strip_prefix('#').map(str::trim)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_scenario_explains_its_steps_and_names_a_pattern_with_its_file() {
        let tours = built_in();
        assert!(tours.len() > 60 && tours.len() == SCENARIOS.len());
        for BuiltIn { name, tour, .. } in tours {
            assert!(!tour.summary.is_empty() && tour.topic.is_some(), "{name} has no summary or no topic");
            // Sources other than the book are given in parentheses.
            assert!(
                tour.patterns.iter().any(|pattern| !pattern.name.contains('(')),
                "{name} names no pattern from the book"
            );
            for Pattern { file, .. } in &tour.patterns {
                assert!(
                    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file).is_file(),
                    "{name}: {file}"
                );
            }
            for step in &tour.steps {
                assert!(!step.explanation.is_empty(), "{name} has no comment above `{}`", step.source);
            }
        }
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(256))]

        #[test]
        fn steps_keep_their_lines_among_any_comments(
            text in "\u{feff}?(( ?#(Pattern:|Topic:|, in |\\PC){0,6}||then heal)\r?\n){0,12}then heal"
        ) {
            let tour = Tour::of(&text, &Scenario::parse(&text).unwrap());
            prop_assert!(tour.header.is_empty() && tour.steps.iter().all(|step| step.source == "then heal"));
        }
    }
}
