//! The lessons and scenarios that are built in.

use serde::Serialize;
use starling_scenario::Scenario;

use crate::tour::Tour;

/// The names and texts of the files in `lessons`. Each name starts with the lesson's number and a hyphen.
pub(crate) const LESSONS: &[(&str, &str)] = &include!(concat!(env!("OUT_DIR"), "/lessons.rs"));

/// The names and texts of the files in `tests/scenarios`.
pub(crate) const SCENARIOS: &[(&str, &str)] = &include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));

#[derive(Serialize)]
pub(crate) struct Catalog {
    lessons: Vec<Entry>,
    scenarios: Vec<Entry>,
}

#[derive(Serialize)]
struct Entry {
    /// The name in the page's URL.
    name: &'static str,
    /// The path in the repository.
    file: String,
    script: &'static str,
    tour: Tour,
}

pub(crate) fn catalog() -> Catalog {
    Catalog {
        lessons: entries(LESSONS, "src/course/lessons"),
        scenarios: entries(SCENARIOS, "tests/scenarios"),
    }
}

fn entries(files: &[(&'static str, &'static str)], folder: &str) -> Vec<Entry> {
    let entry = |&(name, script): &(&'static str, &'static str)| {
        Some(Entry {
            name: name.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-'),
            file: format!("{folder}/{name}.scenario"),
            script,
            tour: Tour::of(script, &Scenario::parse(script).ok()?),
        })
    };
    files.iter().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use starling_sim::{Recording, run_scenario};

    use super::*;

    #[test]
    fn every_tour_explains_its_steps_and_names_a_pattern_with_its_file() {
        let Catalog { lessons, scenarios } = catalog();
        assert!(scenarios.len() > 60 && scenarios.len() == SCENARIOS.len());
        assert!(scenarios.iter().all(|entry| entry.tour.topic.is_some()));
        for Entry { name, tour, .. } in lessons.iter().chain(&scenarios) {
            assert!(!tour.summary.is_empty(), "{name} has no summary");
            // Sources other than the book are given in parentheses.
            assert!(
                tour.patterns.iter().any(|pattern| !pattern.name.contains('(')),
                "{name} names no pattern from the book"
            );
            for pattern in &tour.patterns {
                let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(&pattern.file);
                assert!(file.is_file(), "{name}: {}", pattern.file);
            }
            for step in &tour.steps {
                assert!(!step.explanation.is_empty(), "{name} has no comment above `{}`", step.source);
            }
        }
    }

    #[test]
    fn every_lesson_has_a_short_title_a_prediction_and_a_takeaway() {
        let lessons = catalog().lessons;
        assert!(lessons.len() >= 17 && lessons.len() == LESSONS.len());
        for Entry { name, tour, .. } in lessons {
            assert!(tour.title.len() <= 30 && tour.takeaway.is_some(), "{name}");
            assert!(
                !tour.reveals.is_empty() || tour.steps.iter().any(|step| !step.reveals.is_empty()),
                "{name} shows every part of the page at once"
            );
            let questions = Vec::from_iter(tour.steps.iter().flat_map(|step| &step.question));
            assert!(!questions.is_empty(), "{name} asks for no prediction");
            for question in questions {
                assert!(
                    question.choices.len() >= 2 && question.answer.is_some() == question.options.is_empty(),
                    "{name}: {}",
                    question.text
                );
            }
        }
    }

    #[test]
    #[ignore = "runs in .ci/full"]
    fn lessons_meet_their_expectations_whatever_the_seed() {
        for (name, script) in LESSONS {
            for seed in 1..=3 {
                let outcome =
                    run_scenario(&Scenario::parse(script).unwrap(), seed, Recording::Nothing, &mut |_| {});
                assert!(outcome.is_ok(), "{name}, seed {seed}:\n{}", outcome.lines.join("\n"));
            }
        }
    }
}
