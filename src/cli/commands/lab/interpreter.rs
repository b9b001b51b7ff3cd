//! Interprets lab commands: cluster control, fault injection and operations on keys.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_lab::cluster::client_faults::command::{self as client_faults, Rule};
use starling_lab::cluster::commands::round_trips_line;
use starling_lab::cluster::{Lab, NodeReport};
use starling_lab::control::{ControlReply, ControlRequest};
use starling_lab::journal::Journal;
use starling_lab::load::Load;
use starling_lab::monitor::Monitor;
use starling_lab::process::State;
use starling_lab::program;
use starling_lab::web;
use starling_scenario::command::{Command, VERBS, node};
use starling_scenario::zones::Zones;
use starling_text::request::{self, Operation, ShownContexts};
use starling_text::verbs::Verb;
use starling_text::words::{self, did_you_mean, without_prompt};
use starling_text::{self as text, to_line};

use super::events::{Origin, WebCommands};
use super::{clients, http, load, redis, rolling_restart};
use crate::cluster::status;
use crate::commands::members::{self, matrix};
use crate::commands::ring;
use crate::output::{Columns, OutputOptions, coloured, duration_text};
use crate::requests::session::Session;

/// The names of all commands, for completion.
pub(super) const WORDS: &[&str] = &[
    "status",
    "partition",
    "cut",
    "delay",
    "loss",
    "duplicate",
    "reorder",
    "rtt",
    "lose-reply",
    "lose-request",
    "delay-reply",
    "heal",
    "kill",
    "wipe",
    "backup",
    "restore",
    "restart",
    "rolling-restart",
    "pause",
    "resume",
    "clock",
    "add",
    "leave",
    "remove",
    "replace",
    "replicas",
    "wait",
    "stop",
    "members",
    "ring",
    "set",
    "put",
    "get",
    "delete",
    "increment",
    "expire",
    "map",
    "explain",
    "list",
    "load",
    "web",
    "http",
    "redis",
    "help",
];

/// The usage and description of the commands that [`Command`] does not cover.
const OTHERS: &[(&str, &str)] = &[
    client_faults::COMMANDS[0],
    client_faults::COMMANDS[1],
    client_faults::COMMANDS[2],
    ("rolling-restart", "restart the nodes one at a time, waiting for each to catch up"),
    ("set KEY VALUE [w=one] [via=n1] [ttl=10m] ..", "store a value, replacing the current one"),
    (
        "put KEY VALUE [w=one] [via=n1] [as NAME] [if-absent|if-value=OLD] ..",
        "add a sibling, or replace what the client NAME has seen",
    ),
    ("get KEY [r=one] [via=n1] [as NAME] ..", "read a key"),
    ("delete KEY ..", "delete a key"),
    ("increment KEY [NUMBER] [atomic] [ttl=10m] ..", "add NUMBER (default 1) to a counter"),
    ("expire KEY 10m|never", "change or remove a key's TTL"),
    ("map put KEY FIELD [VALUE]", "add a field to a map, which merges after a partition"),
    ("map remove KEY FIELD", "remove a field"),
    ("map get KEY", "read all fields"),
    ("explain KEY", "show each replica's copy of a key"),
    ("list [PREFIX] [values] [count] [after=KEY] ..", "list keys in order, 1,000 at a time"),
    ("members [n1|matrix]", "show the members as n1 sees them, or as every node does"),
    ("ring [KEY]", "show each node's share of the ring, or the replicas of a key"),
    (load::USAGE, "run reads and writes in the background, and count lost writes"),
    ("web [PORT]", "serve the lab's web page and print its URL"),
    ("http", "print a token and the node URLs as shell variables, for curl"),
    ("redis [ordered|concurrent]", "start a Redis gateway in this pipeline mode, and print its URL"),
    ("help [COMMAND]", "show this help"),
];

/// The output of a command, and whether it succeeded.
struct Outcome {
    out: String,
    ok: bool,
}

/// Runs commands one at a time.
pub(super) struct Interpreter {
    lab: Lab,
    /// The connection for operations on keys, opened on first use.
    session: Option<Session>,
    /// The contexts that were printed for commands from standard input, for `context=last`.
    contexts: ShownContexts,
    /// Like `contexts`, for commands from the web page.
    web_contexts: ShownContexts,
    journal: Journal,
    web_commands: WebCommands,
    /// The address of the web page, once it is served.
    web_address: Option<String>,
    /// The bearer token, once it is issued.
    http_token: Option<String>,
    gateways: redis::Gateways,
    load: Load,
    /// Set by Ctrl-C to interrupt the current operation.
    interrupted: Option<Arc<AtomicBool>>,
    /// Whether the current command is interactive.
    is_interactive: bool,
    stopping: bool,
}

#[derive(Serialize)]
struct DoneJson<'a> {
    command: &'a str,
    done: bool,
    said: Vec<&'a str>,
    error: Option<&'a str>,
}

#[derive(Serialize)]
struct NodeJson {
    node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
    address: String,
    process: &'static str,
    pid: Option<u32>,
    serving: bool,
    slots_owned: Option<u32>,
    keys: Option<u64>,
    faults: Vec<String>,
    /// The same for every node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    client_faults: Vec<String>,
    note: Option<String>,
}

impl Interpreter {
    pub(super) fn new(
        lab: Lab,
        web_commands: WebCommands,
        interrupted: Option<Arc<AtomicBool>>,
        pipelines: starling_redis::Pipelines,
    ) -> Interpreter {
        Interpreter {
            lab,
            session: None,
            contexts: ShownContexts::default(),
            web_contexts: ShownContexts::default(),
            journal: Journal::default(),
            web_commands,
            web_address: None,
            http_token: None,
            gateways: redis::Gateways::new(pipelines),
            load: Load::default(),
            interrupted,
            is_interactive: false,
            stopping: false,
        }
    }

    /// Whether a command has asked to stop the lab.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns the lab, to shut it down.
    pub(super) fn into_lab(self) -> Lab {
        self.load.stop();
        self.lab
    }

    /// Publishes the current processes and faults to the web page.
    pub(super) fn publish_layout(&mut self) {
        self.lab.publish_layout();
    }

    /// Keeps the web page up to date between commands. Also resends any pending membership change. At the
    /// prompt the `wait` command does that, but users of the page do not type `wait`.
    pub(super) fn tick(&mut self) {
        if self.serves_web() && self.lab.is_changing() {
            self.lab.drive_change();
        }
        self.publish_layout();
    }

    pub(super) fn serves_web(&self) -> bool {
        self.web_address.is_some()
    }

    /// Starts serving the web page, and returns its URL.
    pub(super) fn serve_web(&mut self, listener: TcpListener) -> Result<String, String> {
        let monitor =
            Monitor::new(self.lab.layout(), self.journal.clone(), self.lab.connect_options(Vec::new())?);
        let address = web::serve(listener, monitor, self.load.clone(), Arc::new(self.web_commands.clone()))?;
        Ok(self.web_address.insert(address).clone())
    }

    /// Runs one command.
    pub(super) fn run(&mut self, request: &ControlRequest, origin: Origin) -> ControlReply {
        let shown = OutputOptions { json: request.json, base64: request.base64 };
        let mut assumed = Vec::new();
        self.is_interactive = request.is_interactive;
        match self.try_run(without_prompt(&request.line), shown, origin, &mut assumed) {
            Ok(outcome) => {
                let err = if matches!(origin, Origin::Person | Origin::WebPage) {
                    assumed.join("\n")
                } else {
                    String::new()
                };
                ControlReply { out: outcome.out, err, ok: outcome.ok }
            }
            Err(error) if shown.json => {
                let command = request.line.split_whitespace().next().unwrap_or_default();
                let out = to_line(&DoneJson { command, done: false, said: Vec::new(), error: Some(&error) });
                ControlReply { out, err: error, ok: false }
            }
            Err(error) => ControlReply { out: String::new(), err: error, ok: false },
        }
    }

    fn try_run(
        &mut self,
        line: &str,
        shown: OutputOptions,
        origin: Origin,
        assumed: &mut Vec<String>,
    ) -> Result<Outcome, String> {
        if line.starts_with('{') {
            return self.operate(Operation::parse_json(line)?, shown, origin);
        }
        let words = words::split(line)?;
        let Some(first) = words.first() else {
            return Err("no command given; `help` lists the commands".to_owned());
        };
        let verb = first.to_lowercase();
        if Verb::starts_with(&verb) {
            if origin == Origin::Person {
                request::refuse_options_as_arguments(&words)?;
            }
            if origin == Origin::WebPage && request::reads_file(&words) {
                return Err(format!("the web page cannot read files; use `starling {verb} KEY --file FILE`"));
            }
            let operation = Operation::parse_lab_words(&words, shown.base64)?;
            assumed.extend(operation.options.assumed.iter().cloned());
            return self.operate(operation, shown, origin);
        }
        let names = self.lab.record().names();
        if let Some(command) = Command::parse_noting(&words, &names, self.lab.zones(), assumed) {
            return self.command(command?, &verb, shown);
        }
        if let Some(rule) = Rule::parse(&words) {
            let later = self.lab.set_client_fault(rule?)?;
            let faults = client_faults_line(&self.lab.client_faults().described());
            return Ok(done(&verb, &[vec![faults], later].concat(), shown));
        }
        let rest: Vec<&str> = words.iter().skip(1).map(String::as_str).collect();
        match (verb.as_str(), rest.as_slice()) {
            ("members", []) => self.members(None, shown),
            ("members", ["matrix" | "--matrix"]) => self.beliefs(shown),
            ("members", [name]) => self.members(Some(&node(name, &names)?), shown),
            ("ring", []) => self.ring(None, shown),
            ("ring", [key]) => self.ring(Some(text::parse_bytes(key, shown.base64)?.to_vec()), shown),
            ("load", words) => Ok(done("load", &self.load(words)?, shown)),
            ("web", [] | [_]) => Ok(done("web", &[self.web(rest.first().copied())?], shown)),
            ("http", []) => {
                let token = self.http_token.take().map_or_else(|| http::issue_token(&self.lab), Ok)?;
                Ok(done("http", &http::describe(&mut self.lab, self.http_token.insert(token)), shown))
            }
            ("redis", [] | [_] | ["--pipelines", _]) => {
                Ok(done("redis", &self.gateways.describe(&self.lab, rest.last().copied())?, shown))
            }
            ("rolling-restart", []) => Ok(done(&verb, &rolling_restart::run(&mut self.lab)?, shown)),
            ("help", []) => Ok(Outcome { out: help(None), ok: true }),
            ("help", [about]) if WORDS.contains(&about.to_lowercase().as_str()) => {
                Ok(Outcome { out: help(Some(&about.to_lowercase())), ok: true })
            }
            ("exit" | "quit", []) => self.command(Command::Stop, "stop", shown),
            (
                "members" | "ring" | "web" | "http" | "redis" | "rolling-restart" | "help" | "exit" | "quit",
                _,
            ) => Err(format!("invalid arguments for {verb}; `help` shows the usage")),
            _ => {
                let near = did_you_mean(&verb, WORDS.iter().copied().chain(["exit", "quit"]));
                Err(format!("unknown command {first:?}{near}; `help` lists the commands"))
            }
        }
    }

    fn command(&mut self, command: Command, verb: &str, shown: OutputOptions) -> Result<Outcome, String> {
        let said = match command {
            Command::Status => {
                let (report, client_faults) = (self.lab.report(), self.lab.client_faults().described());
                let zones = self.lab.zones();
                if shown.json {
                    return Ok(Outcome { out: reports_json(report, zones, &client_faults), ok: true });
                }
                let mut lines = vec![reports_table(&report)];
                if !zones.is_empty() {
                    lines.extend(zone_lines(zones));
                }
                if !client_faults.is_empty() {
                    lines.push(client_faults_line(&client_faults));
                }
                lines
            }
            Command::Restart(_) => {
                let addresses = self.lab.record().addresses();
                let mut said = self.lab.execute(&command)?;
                said.extend(program::replaced());
                if self.lab.record().addresses() != addresses {
                    self.session = None;
                }
                said
            }
            Command::Stop => {
                self.stopping = true;
                Vec::new()
            }
            _ => self.lab.execute(&command)?,
        };
        Ok(done(verb, &said, shown))
    }

    fn load(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        if !words.is_empty() {
            match load::parse(words)? {
                Some(options) => {
                    let client = self.session()?.client().clone();
                    self.load.start(client, options);
                }
                None => self.load.stop(),
            }
        }
        Ok(load::describe(&self.load.report()))
    }

    fn web(&mut self, port: Option<&str>) -> Result<String, String> {
        let number = |port: &str| {
            port.parse().map_err(|_| format!("invalid port {port:?}: use 1 to 65535, or omit it"))
        };
        let port: u16 = port.map_or(Ok(0), number)?;
        match &self.web_address {
            Some(address) if port == 0 || address.contains(&format!(":{port}/")) => Ok(address.clone()),
            Some(address) => Err(format!("the web page is already served on another port: {address}")),
            None => self.serve_web(web::listen(port)?),
        }
    }

    fn session(&mut self) -> Result<&mut Session, String> {
        if self.session.is_none() {
            let options = self.lab.connect_options(self.lab.record().addresses())?;
            let mut session = Session::open(options.into()).map_err(|failure| match failure {
                crate::failure::Failure::Failed(why)
                | crate::failure::Failure::Usage(why)
                | crate::failure::Failure::Superseded(why) => why,
                crate::failure::Failure::AlreadyReported
                | crate::failure::Failure::NotDone
                | crate::failure::Failure::Command(_) => "cannot connect to the lab's nodes".to_owned(),
            })?;
            if let Some(flag) = &self.interrupted {
                session.interrupt_by(Arc::clone(flag));
            }
            self.session = Some(session);
        }
        self.session.as_mut().ok_or_else(|| "cannot connect to the lab's nodes".to_owned())
    }

    fn operate(
        &mut self,
        operation: Operation,
        shown: OutputOptions,
        origin: Origin,
    ) -> Result<Outcome, String> {
        let operation = match origin {
            Origin::OtherProcess if operation.options.last_context => {
                return Err(
                    "context=last works only at the lab's own prompt and in starling shell, which remember \
                     the contexts that they printed; pass the context itself"
                        .to_owned(),
                );
            }
            Origin::OtherProcess => operation,
            Origin::WebPage => self.web_contexts.fill_in(operation)?,
            Origin::Person | Origin::Script => self.contexts.fill_in(operation)?,
        };
        let (is_interactive, journal) = (self.is_interactive, self.journal.clone());
        let session = self.session()?;
        let answer = clients::run(session, &journal, &operation, is_interactive);
        let out = if shown.json {
            answer.json(&operation, session.names(), shown.base64)
        } else {
            answer.line(&operation, session.names(), shown.base64)
        };
        match origin {
            Origin::OtherProcess => {}
            Origin::WebPage => self.web_contexts.remember(&operation.key, answer.context()),
            Origin::Person | Origin::Script => self.contexts.remember(&operation.key, answer.context()),
        }
        Ok(Outcome { out, ok: answer.is_success() })
    }

    fn members(&mut self, name: Option<&str>, shown: OutputOptions) -> Result<Outcome, String> {
        let topology = match name {
            Some(name) => self.lab.topology_of(name)?,
            None => block_on(self.session()?.client().topology()).map_err(|error| error.to_string())?,
        };
        // Show the topology even if the versions cannot be fetched.
        let programs = self.session().map(|session| members::program_versions(session.client()));
        let programs = programs.unwrap_or_default();
        Ok(Outcome { out: members::render(&topology, &programs, shown.json), ok: true })
    }

    fn beliefs(&mut self, shown: OutputOptions) -> Result<Outcome, String> {
        let views = matrix::ask(self.session()?.client());
        Ok(Outcome { out: matrix::render(&views, shown.json), ok: true })
    }

    fn ring(&mut self, key: Option<Vec<u8>>, shown: OutputOptions) -> Result<Outcome, String> {
        let topology = block_on(self.session()?.client().topology()).map_err(|error| error.to_string())?;
        Ok(Outcome { out: ring::render(&topology, key.as_deref(), shown)?, ok: true })
    }
}

/// A successful outcome with these output lines.
fn done(verb: &str, said: &[String], shown: OutputOptions) -> Outcome {
    let out = if shown.json {
        let said = said.iter().map(String::as_str).collect();
        to_line(&DoneJson { command: verb, done: true, said, error: None })
    } else {
        said.join("\n")
    };
    Outcome { out, ok: true }
}

/// The help for all commands, or for one.
fn help(about: Option<&str>) -> String {
    let mut columns = Columns::new(&["command", "what it does"]);
    let all = VERBS.iter().map(|(_, usage, meaning)| (*usage, *meaning)).chain(OTHERS.iter().copied());
    for (usage, meaning) in all {
        if about.is_none_or(|about| usage.split(' ').next() == Some(about)) {
            columns.row([usage, meaning]);
        }
    }
    columns.text()
}

fn reports_table(reports: &[NodeReport]) -> String {
    let mut columns = Columns::new(&[
        "node", "process", "state", ">up", ">slots", ">keys", ">memory", ">cpu", "address", "faults",
    ]);
    for report in reports {
        let (process, pid) = process_of(&report.state);
        let process = pid.map_or_else(|| process.to_owned(), |pid| format!("{process} {pid}"));
        let serving = report.status.as_ref().is_ok_and(|status| status.waiting_for.is_none());
        let state = note_of(report).unwrap_or_else(|| "serving".to_owned());
        let status = report.status.as_ref().ok();
        let number = |number: Option<String>| number.unwrap_or_default().into();
        let counted = |name| status.and_then(|status| status::counter(status, name));
        columns.row([
            report.name.as_str().into(),
            process.into(),
            coloured(state, serving),
            number(status.map(|status| duration_text(status.uptime_ms))),
            number(status.map(|status| status.slots_owned.to_string())),
            number(counted("keys").map(|keys| keys.to_string())),
            number(counted("memory_bytes").map(|bytes| format!("{} MiB", bytes >> 20))),
            number(counted("cpu_micros").map(|micros| duration_text(micros / 1_000))),
            report.address.to_string().into(),
            report.faults.join("; ").into(),
        ]);
    }
    columns.text()
}

fn zone_lines(zones: &Zones) -> [String; 2] {
    let all = zones.names().into_iter().map(|zone| format!("{zone} ({})", zones.nodes_in(zone).join(", ")));
    [format!("zones: {}", Vec::from_iter(all).join(", ")), round_trips_line(zones)]
}

fn client_faults_line(faults: &[String]) -> String {
    format!("client faults: {}", if faults.is_empty() { "none".to_owned() } else { faults.join("; ") })
}

fn reports_json(reports: Vec<NodeReport>, zones: &Zones, client_faults: &[String]) -> String {
    let lines = reports.into_iter().map(|report| {
        let (process, pid) = process_of(&report.state);
        let note = note_of(&report);
        let status = report.status.ok();
        to_line(&NodeJson {
            zone: zones.of(&report.name).map(ToString::to_string),
            node: report.name,
            address: report.address.to_string(),
            process,
            pid,
            serving: status.as_ref().is_some_and(|status| status.waiting_for.is_none()),
            slots_owned: status.as_ref().map(|status| status.slots_owned),
            keys: status.as_ref().and_then(|status| status::counter(status, "keys")),
            faults: report.faults,
            client_faults: client_faults.to_vec(),
            note,
        })
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn process_of(state: &State) -> (&'static str, Option<u32>) {
    match state {
        State::Running { pid } => ("running", Some(*pid)),
        State::Paused { pid } => ("paused", Some(*pid)),
        State::Down(_) => ("down", None),
        State::Failed(_) => ("failed", None),
        State::Left => ("left", None),
    }
}

/// Why a node is not serving, or is rejecting writes.
fn note_of(report: &NodeReport) -> Option<String> {
    match &report.status {
        Ok(status) => status.waiting_for.clone().or_else(|| status::disk_full_note(status)),
        Err(why) => Some(why.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_completes_and_is_in_the_help() {
        let all = help(None);
        for (verb, usage, _) in VERBS {
            assert!(WORDS.contains(verb), "{verb}");
            assert!(all.contains(usage), "{usage}");
        }
        for word in WORDS {
            assert!(all.lines().any(|line| line.starts_with(word)), "{word}");
            let forms = if *word == "map" { 3 } else { 1 };
            assert_eq!(help(Some(word)).lines().count(), 1 + forms, "{word}");
        }
    }

    #[test]
    fn report_says_why_a_node_is_down() {
        let report = NodeReport {
            name: "n2".to_owned(),
            address: ([127, 0, 0, 1], 7_000).into(),
            state: State::Down("killed".to_owned()),
            status: Err("killed".to_owned()),
            faults: vec!["cut > n1".to_owned()],
        };
        assert!(reports_table(std::slice::from_ref(&report)).contains("killed"));
        assert_eq!(
            reports_json(vec![report], &Zones::default(), &[]),
            r#"{"node":"n2","address":"127.0.0.1:7000","process":"down","pid":null,"serving":false,"slots_owned":null,"keys":null,"faults":["cut > n1"],"note":"killed"}"#
        );
    }
}
