//! A scenario as a guided tour. Its comments are the explanations; `docs/lab/scenarios.md` has their format.

use serde::Serialize;
use starling_scenario::Scenario;
use starling_scenario::script::Step;

/// A comment line with one of these prefixes starts a paragraph of metadata.
const LABELS: [&str; 5] = ["Rule:", "Topic:", "Pattern:", "Takeaway:", "Fails with planted bugs:"];

/// The parts of the page that `Show:` can reveal.
const PARTS: [&str; 11] = [
    "messages",
    "replicas",
    "timeline",
    "membership",
    "ring",
    "hashes",
    "vectors",
    "contexts",
    "timestamps",
    "controls",
    "commands",
];

/// A scenario with its explanations.
#[derive(Debug, Serialize)]
pub(crate) struct Tour {
    pub(crate) title: String,
    pub(crate) summary: String,
    pub(crate) takeaway: Option<String>,
    pub(crate) topic: Option<String>,
    pub(crate) patterns: Vec<Pattern>,
    only_in_sim: bool,
    /// The parts of the page that are shown from the start.
    pub(crate) reveals: Vec<String>,
    /// The statements before the first step.
    header: Vec<String>,
    pub(crate) steps: Vec<TourStep>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Pattern {
    pub(crate) name: String,
    pub(crate) file: String,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct TourStep {
    /// The comment right above the step.
    pub(crate) explanation: String,
    /// The question to ask before the step is shown.
    pub(crate) question: Option<Question>,
    /// The panel to open for this step.
    panel: Option<String>,
    /// The parts of the page that are shown from this step on.
    pub(crate) reveals: Vec<String>,
    #[serde(skip)]
    line: usize,
    /// The step's source line.
    pub(crate) source: String,
    /// The source line without its time and comment.
    command: String,
    pub(crate) key: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Question {
    pub(crate) text: String,
    pub(crate) choices: Vec<String>,
    /// The index of the correct choice.
    pub(crate) answer: Option<usize>,
    /// If the answer changes the step: for each choice, a request option such as `w=one`. The step's source has one
    /// of them, which the page replaces.
    pub(crate) options: Vec<String>,
}

impl Tour {
    /// The tour of a scenario that was parsed from `text`.
    pub(crate) fn of(text: &str, scenario: &Scenario) -> Tour {
        let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
        let top: Vec<&str> = lines.iter().copied().map_while(comment).collect();
        let labelled = |label| top.iter().filter_map(move |line| line.strip_prefix(label)).map(str::trim);
        let until_next_label = |lines: &[&str]| {
            let is_text =
                |line: &&str| !LABELS.iter().any(|label| line.starts_with(label)) && revealed(line).is_none();
            Vec::from_iter(lines.iter().copied().take_while(is_text)).join(" ").trim().to_owned()
        };
        let takeaway = top.iter().enumerate().find_map(|(at, line)| {
            let text = format!("{} {}", line.strip_prefix("Takeaway:")?, until_next_label(&top[at + 1..]));
            Some(text.trim().to_owned())
        });
        let pattern = |line: &str| {
            let (name, file) = line.rsplit_once(", in ").unwrap_or((line, ""));
            Pattern { name: name.to_owned(), file: file.to_owned() }
        };
        let step = |step: &Step| {
            let mut above: Vec<&str> =
                lines[top.len()..step.line - 1].iter().copied().rev().map_while(comment).collect();
            above.reverse();
            TourStep {
                line: step.line,
                source: lines[step.line - 1].to_owned(),
                command: step.text.clone(),
                key: step.action.key().map(str::to_owned),
                ..TourStep::of_comment(&above)
            }
        };
        let header = lines.iter().take(scenario.steps.first().map_or(0, |first| first.line - 1));
        Tour {
            title: scenario.title.clone(),
            summary: until_next_label(top.get(1..).unwrap_or_default()),
            takeaway,
            topic: labelled("Topic:").next().map(str::to_owned),
            patterns: labelled("Pattern:").map(pattern).collect(),
            only_in_sim: scenario.only_in_sim.is_some(),
            reveals: top.iter().filter_map(|line| revealed(line)).flatten().collect(),
            header: header
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .map(|line| (*line).to_owned())
                .collect(),
            steps: scenario.steps.iter().map(step).collect(),
        }
    }

    /// Checks that the page can apply every option that a question offers.
    pub(crate) fn check(&self) -> Result<(), String> {
        for TourStep { question, command, line, .. } in &self.steps {
            let Some(Question { options, choices, .. }) = question else { continue };
            let has_one = command.split_whitespace().any(|word| options.iter().any(|option| option == word));
            if !options.is_empty() && (!has_one || options.len() != choices.len()) {
                return Err(format!(
                    "line {line}: each choice above `{command}` needs an option, such as (w=one), and the step must use one of them"
                ));
            }
        }
        Ok(())
    }
}

impl TourStep {
    /// Parses the comment above a step. A question runs from `Predict:` or `Choose:` to its first choice.
    fn of_comment(lines: &[&str]) -> TourStep {
        let mut step = TourStep::default();
        let mut explanation = Vec::new();
        let has_options = lines.iter().filter_map(|line| choice(line)).any(|(mark, _)| mark.contains('='));
        let is_choice = has_options && lines.iter().any(|line| line.starts_with("Choose:"));
        let question_label = if is_choice { "Choose:" } else { "Predict:" };
        for line in lines {
            match (&mut step.question, choice(line)) {
                (Some(question), Some((mark, choice))) => {
                    match mark {
                        " " => {}
                        "x" => question.answer = Some(question.choices.len()),
                        option => question.options.push(option.to_owned()),
                    }
                    question.choices.push(choice.trim().to_owned());
                }
                (Some(question), None) if question.choices.is_empty() => question.text += &format!(" {line}"),
                _ if let Some(text) = line.strip_prefix(question_label) => {
                    step.question = Some(Question { text: text.trim().to_owned(), ..Question::default() });
                }
                _ if let Some(parts) = revealed(line) => step.reveals.extend(parts),
                _ if let Some(panel) = line.strip_prefix("Panel:") => {
                    step.panel = Some(panel.trim().to_lowercase())
                }
                _ => explanation.push(*line),
            }
        }
        TourStep { explanation: explanation.join(" "), ..step }
    }
}

/// Splits `( ) text`, `(x) text` or `(w=one) text` into its mark and its text.
fn choice(line: &str) -> Option<(&str, &str)> {
    let (mark, text) = line.strip_prefix('(')?.split_once(')')?;
    (matches!(mark, " " | "x") || (mark.contains('=') && !mark.contains(' '))).then_some((mark, text))
}

/// The parts that a `Show:` line names. If it has any other word, it is an ordinary comment.
fn revealed(line: &str) -> Option<Vec<String>> {
    let names = line.strip_prefix("Show:")?.split([',', ' ']).filter(|name| !name.is_empty());
    names.map(|name| Some(name.to_lowercase()).filter(|name| PARTS.contains(&name.as_str()))).collect()
}

fn comment(line: &str) -> Option<&str> {
    line.strip_prefix('#').map(str::trim)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tour(text: &str) -> Tour {
        Tour::of(text, &Scenario::parse(text).unwrap())
    }

    #[test]
    fn questions_and_takeaways_may_span_lines() {
        let tour = tour(
            "# Title\n# Summary.\n# Takeaway: One\n# two.\n# Topic: T\n\n\
             # Predict: Will it\n# heal?\n# ( ) No\n# (x) Yes\n# It heals.\n# Panel: Ring\nthen heal",
        );
        assert_eq!((&*tour.summary, tour.takeaway.as_deref()), ("Summary.", Some("One two.")));
        let choices = vec!["No".to_owned(), "Yes".to_owned()];
        let step = &tour.steps[0];
        assert_eq!(
            step.question,
            Some(Question {
                text: "Will it heal?".to_owned(),
                choices,
                answer: Some(1),
                options: Vec::new()
            })
        );
        assert_eq!((&*step.explanation, step.panel.as_deref()), ("It heals.", Some("ring")));
    }

    #[test]
    fn choices_and_reveals_are_parsed_and_checked() {
        let lesson = |show: &str, level: &str| {
            tour(&format!(
                "# Title\n# Show: Ring\n\n# Choose: W?\n# (w=one) 1\n# (w=all) 3\n# (see below) Text.\n\
                 # Show: {show}\nthen put k v {level}"
            ))
        };
        assert_eq!(tour("# T\n\n# Choose: a node\nthen heal").steps[0].explanation, "Choose: a node");
        let tour = lesson("vectors, contexts", "w=all");
        let step = &tour.steps[0];
        assert_eq!((tour.check(), &*step.explanation), (Ok(()), "(see below) Text."));
        assert_eq!([&tour.reveals[..], &step.reveals[..]].concat(), ["ring", "vectors", "contexts"]);
        assert_eq!(step.question.as_ref().unwrap().options, ["w=one", "w=all"]);
        assert!(lesson("the ring", "w=all").steps[0].explanation.ends_with("Show: the ring"));
        assert!(lesson("ring", "").check().unwrap_err().contains("must use one of them"));
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(256))]

        #[test]
        fn steps_keep_their_lines_among_any_comments(
            text in "\u{feff}?(( ?#(Pattern:|Takeaway:|Predict:|Choose:|Show:|Panel:|\\(r=all\\)|\\(x\\)|\\( \\)|, in |\\PC){0,6}||then heal)\r?\n){0,12}then heal"
        ) {
            let tour = tour(&text);
            prop_assert!(tour.header.is_empty() && tour.steps.iter().all(|step| step.source == "then heal"));
            for question in tour.steps.iter().flat_map(|step| &step.question) {
                prop_assert!(question.answer.is_none_or(|answer| answer < question.choices.len()));
            }
        }
    }
}
