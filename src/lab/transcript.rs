//! Records the commands of a lab, so that `save` can turn them into a scenario.

mod request;
mod script;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use starling_core::id::NodeId;
use starling_core::ring::view::RingView;
use starling_core::wire::client::Topology;
use starling_scenario::zones::Zones;
use starling_text::counted;
use starling_text::request::Operation;

use self::script::{Script, Step, TITLE};
use crate::interpreter::frontend::Operated;

/// Later commands are left out.
const ENTRIES_MAX: usize = 500;

/// Longer pauses are shortened to this, which is enough for a cycle of anti-entropy.
const PAUSE_MAX: Duration = Duration::from_secs(40);

pub(crate) struct Transcript {
    /// The cluster before the first command.
    start: Result<Start, String>,
    entries: Vec<Entry>,
    /// When the last entry ended.
    ended: Instant,
}

struct Start {
    view: RingView,
    names: BTreeMap<NodeId, String>,
    /// The IDs that give n1, n2 and so on their places in the ring.
    ids: Vec<NodeId>,
    /// The lines of a scenario that describe the nodes.
    header: Vec<String>,
    has_data: bool,
}

struct Entry {
    /// The time since the previous entry ended.
    pause: Duration,
    took: Duration,
    line: String,
    event: Event,
}

pub(crate) enum Event {
    /// A fault or a ring change.
    Command {
        /// The command in a scenario.
        step: String,
        printed: String,
        /// The node that it started.
        new_node: Option<NodeId>,
    },
    Request(Box<Operation>, Box<Operated>),
    /// Something that a scenario cannot repeat, and why.
    LeftOut(String),
}

impl Transcript {
    pub(crate) fn new(topology: Result<Topology, String>, zones: &Zones, has_data: bool) -> Transcript {
        let start = topology.and_then(|topology| Start::new(&topology, zones, has_data));
        Transcript { start, entries: Vec::new(), ended: Instant::now() }
    }

    /// Records a command that has just ended.
    pub(crate) fn record(&mut self, line: &str, began: Instant, event: Event) {
        let event = match self.entries.len() {
            ..ENTRIES_MAX => event,
            ENTRIES_MAX => Event::LeftOut(format!("a session ends after {ENTRIES_MAX} commands")),
            _ => return,
        };
        let pause = if self.entries.is_empty() { Duration::ZERO } else { began - self.ended };
        self.entries.push(Entry {
            pause: pause.min(PAUSE_MAX),
            took: began.elapsed(),
            line: one_line(line),
            event,
        });
        self.ended = Instant::now();
    }

    /// Writes the scenario, and returns the lines to print.
    pub(crate) fn save(&self, file: &Path) -> Result<Vec<String>, String> {
        let name = file.display();
        if file.exists()
            && !(file.is_file() && std::fs::read(file).is_ok_and(|text| text.starts_with(TITLE.as_bytes())))
        {
            return Err(format!("{name} exists, and is not a saved session; choose another name"));
        }
        let start = self.start.as_ref().map_err(|why| format!("nothing was saved: {why}"))?;
        let mut script = Script::new(start, self.steps());
        script.check().map_err(|why| format!("nothing was saved: {why}"))?;
        std::fs::write(file, script.text()).map_err(|error| format!("cannot write {name}: {error}"))?;
        let (steps, expectations) = script.counts();
        let quoted = shell_words::quote(&name.to_string()).into_owned();
        let mut lines = vec![format!(
            "saved {} and {} to {name}",
            counted(steps, "step"),
            counted(expectations, "expectation")
        )];
        lines.extend(script.omissions());
        lines
            .push(format!("run it with `starling sim --scenario {quoted}`, or with `lab` in place of `sim`"));
        Ok(lines)
    }

    fn steps(&self) -> Vec<Step> {
        let mut requests = request::Translator::default();
        let mut steps = Vec::new();
        for Entry { pause, took, line, event } in &self.entries {
            let mut step = Step { pause: *pause, took: *took, typed: line.clone(), ..Step::default() };
            match event {
                Event::Command { step: text, printed, new_node } => {
                    (step.text, step.printed, step.new_node) = (text.clone(), one_line(printed), *new_node);
                }
                Event::Request(operation, result) => {
                    requests.translate(operation, result, &mut step, &mut steps)
                }
                Event::LeftOut(why) => step.left_out = Some(one_line(why)),
            }
            steps.push(step);
        }
        steps
    }
}

impl Start {
    fn new(topology: &Topology, zones: &Zones, has_data: bool) -> Result<Start, String> {
        let entries = || topology.members.iter().map(|member| &member.entry);
        let names = BTreeMap::from_iter(entries().map(|entry| (entry.id, entry.name.to_string())));
        let id = |number| {
            Some(NodeId(entries().find(|entry| entry.name.as_str() == format!("n{number}"))?.place.0))
        };
        let Some(ids) = (1..=names.len()).map(id).collect() else {
            return Err("a scenario starts with the nodes n1, n2 and so on, but this lab did not".to_owned());
        };
        let view =
            topology.cluster.and_then(|cluster| RingView::build(cluster, topology.replicas, entries()));
        let mut header = vec![format!("nodes {}", names.len()), format!("replicas {}", topology.replicas)];
        let first_nodes = (1..=zones.names().len()).filter_map(|number| zones.of(&format!("n{number}")));
        let zones = Vec::from_iter(first_nodes.map(ToString::to_string));
        header.extend((!zones.is_empty()).then(|| format!("zones {}", zones.join(","))));
        Ok(Start { view: view.ok_or("the cluster had no ring at the start")?, names, ids, header, has_data })
    }
}

/// Text for a comment or a message.
fn one_line(text: &str) -> String {
    let mut line = String::from_iter(text.trim().chars().take(300)).replace('\n', "; ");
    line.retain(|c| !c.is_control());
    line
}
