//! Interprets lab commands: cluster control, fault injection and operations on keys.

mod clients;
mod explain;
pub mod frontend;
mod help;
mod http;
mod load;
mod redis;
mod rolling_restart;

use std::net::TcpListener;
use std::path::Path;
use std::time::Instant;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::{Client, Topology};
use starling_core::wire::count::Count;
use starling_scenario::command::{Command, node};
use starling_scenario::snapshot::Verdict;
use starling_scenario::zones::Zones;
use starling_text::request::{self, Action, Operation, ShownContexts};
use starling_text::verbs::Verb;
use starling_text::words::{self, without_prompt};
use starling_text::{self as text, to_line};

use self::frontend::{Frontend, Session, View};
pub use self::help::command_names;
use crate::cluster::Lab;
use crate::cluster::client_faults::command::Rule;
use crate::cluster::commands::round_trips_line;
use crate::control::{ControlReply, ControlRequest};
use crate::events::{Origin, Queue};
use crate::journal::Journal;
use crate::load::Load;
use crate::monitor::Monitor;
use crate::process::State;
use crate::transcript::{Event, Transcript};
use crate::{program, web};

/// The output of a command, and whether it succeeded.
struct Outcome {
    out: String,
    ok: bool,
}

/// Runs commands one at a time.
pub struct Interpreter {
    lab: Lab,
    frontend: Box<dyn Frontend>,
    /// The connection for operations on keys, opened on first use.
    session: Option<Box<dyn Session>>,
    /// The contexts that were printed for commands from standard input, for `context=last`.
    contexts: ShownContexts,
    /// Like `contexts`, for commands from the web page.
    web_contexts: ShownContexts,
    journal: Journal,
    transcript: Transcript,
    /// Where the web page sends its commands.
    queue: Queue,
    /// The address of the web page, once it is served.
    web_address: Option<String>,
    /// The bearer token, once it is issued.
    http_token: Option<String>,
    gateways: redis::Gateways,
    load: Load,
    stopping: bool,
}

#[derive(Serialize)]
struct DoneJson<'a> {
    command: &'a str,
    done: bool,
    said: Vec<&'a str>,
    error: Option<&'a str>,
}

impl Interpreter {
    pub fn new(
        mut lab: Lab,
        frontend: Box<dyn Frontend>,
        queue: Queue,
        pipelines: starling_redis::Pipelines,
    ) -> Interpreter {
        let running =
            Vec::from_iter(lab.report().into_iter().filter_map(|node| Some((node.name, node.status.ok()?))));
        let has_data = running.iter().any(|(_, status)| status.count(Count::Keys) > Some(0));
        let topology = lab.topology_of(running.first().map_or("n1", |(name, _)| name));
        Interpreter {
            transcript: Transcript::new(topology, lab.zones(), has_data),
            lab,
            frontend,
            session: None,
            contexts: ShownContexts::default(),
            web_contexts: ShownContexts::default(),
            journal: Journal::default(),
            queue,
            web_address: None,
            http_token: None,
            gateways: redis::Gateways::new(pipelines),
            load: Load::default(),
            stopping: false,
        }
    }

    /// Whether a command has asked to stop the lab.
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns the lab, to shut it down.
    pub fn into_lab(self) -> Lab {
        self.load.stop();
        self.lab
    }

    /// Publishes the current processes and faults to the web page.
    pub fn publish_layout(&mut self) {
        self.lab.publish_layout();
    }

    /// Keeps the web page up to date between commands. Also resends any pending membership change. At the
    /// prompt the `wait` command does that, but users of the page do not type `wait`.
    pub fn tick(&mut self) {
        if self.serves_web() && self.lab.is_changing() {
            self.lab.drive_change();
        }
        self.publish_layout();
    }

    pub fn serves_web(&self) -> bool {
        self.web_address.is_some()
    }

    /// Starts serving the web page, and returns its URL.
    pub fn serve_web(&mut self, listener: TcpListener) -> Result<String, String> {
        let monitor =
            Monitor::new(self.lab.layout(), self.journal.clone(), self.lab.connect_options(Vec::new())?);
        let parse_seed = self.frontend.seed_parser();
        let address = web::serve(listener, monitor, self.load.clone(), self.queue.clone(), parse_seed)?;
        Ok(self.web_address.insert(address).clone())
    }

    /// Runs one command.
    pub fn run(&mut self, request: &ControlRequest, origin: Origin) -> ControlReply {
        let mut assumed = Vec::new();
        match self.try_run(request, origin, &mut assumed) {
            Ok(outcome) => {
                let err = if matches!(origin, Origin::Person | Origin::WebPage) {
                    assumed.join("\n")
                } else {
                    String::new()
                };
                ControlReply { out: outcome.out, err, ok: outcome.ok }
            }
            Err(error) if request.json => {
                let command = request.line.split_whitespace().next().unwrap_or_default();
                let out = to_line(&DoneJson { command, done: false, said: Vec::new(), error: Some(&error) });
                ControlReply { out, err: error, ok: false }
            }
            Err(error) => ControlReply { out: String::new(), err: error, ok: false },
        }
    }

    fn try_run(
        &mut self,
        request: &ControlRequest,
        origin: Origin,
        assumed: &mut Vec<String>,
    ) -> Result<Outcome, String> {
        let (line, began) = (without_prompt(&request.line), Instant::now());
        if line.starts_with('{') {
            return self.operate(Operation::parse_json(line)?, request, origin);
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
            let operation = Operation::parse_lab_words(&words, request.base64)?;
            assumed.extend(operation.options.assumed.iter().cloned());
            return self.operate(operation, request, origin);
        }
        let names = self.lab.record().names();
        if let Some(command) = Command::parse_noting(&words, &names, self.lab.zones(), assumed) {
            return self.command(command?, &words, request);
        }
        let why_left_out = match verb.as_str() {
            "lose-reply" | "lose-request" | "delay-reply" | "kill-transaction" => {
                Some("a scenario has no client faults")
            }
            "load" if words.len() > 1 => Some("a scenario has no background load"),
            "http" | "redis" => Some("the requests of other clients are not recorded"),
            "rolling-restart" => Some("in a scenario, restart each node and wait"),
            _ => None,
        };
        if let Some(why) = why_left_out {
            self.transcript.record(line, began, Event::LeftOut(why.to_owned()));
        }
        if let Some(rule) = Rule::parse(&words) {
            let rule = rule?;
            let later = self.lab.set_client_fault(rule)?;
            return Ok(done(&verb, &[vec![rule.effect()], later].concat(), request));
        }
        let rest: Vec<&str> = words.iter().skip(1).map(String::as_str).collect();
        let said = |lines: &[String]| Ok(done(&verb, lines, request));
        let view = match (verb.as_str(), rest.as_slice()) {
            ("members", []) => View::Members(self.topology()?, self.client().ok()),
            ("members", ["matrix" | "--matrix"]) => View::Matrix(self.client()?),
            ("members", [name]) => {
                View::Members(self.lab.topology_of(&node(name, &names)?)?, self.client().ok())
            }
            ("ring", []) => View::Ring(None, self.topology()?),
            ("ring", [key]) => View::Ring(Some(text::parse_bytes(key, request.base64)?), self.topology()?),
            ("help", []) => return Ok(Outcome { out: help::OVERVIEW.to_owned(), ok: true }),
            ("help", [name, ..]) => {
                let help = help::of_command(&name.to_lowercase());
                return Ok(Outcome {
                    out: help.ok_or_else(|| help::unknown_command(name, self.lab.dir()))?,
                    ok: true,
                });
            }
            ("save", [_]) if origin == Origin::WebPage => {
                return Err(
                    "the web page cannot write files; type `save FILE` at the lab's prompt".to_owned()
                );
            }
            ("save", [file]) => return said(&self.transcript.save(Path::new(file))?),
            ("load", words) => return said(&self.load(words)?),
            ("web", [] | [_]) => return said(&[self.web(rest.first().copied())?]),
            ("http", []) => {
                let token =
                    self.http_token.take().map_or_else(|| self.frontend.issue_token(&self.lab), Ok)?;
                return said(&http::describe(&mut self.lab, self.http_token.insert(token)));
            }
            ("redis", [] | [_] | ["--pipelines", _]) => {
                return said(&self.gateways.describe(&self.lab, &*self.frontend, rest.last().copied())?);
            }
            ("rolling-restart", []) => {
                self.learn_actors(&names);
                return said(&rolling_restart::run(&mut self.lab, &*self.frontend)?);
            }
            ("exit" | "quit", []) => return self.command(Command::Stop, &["stop".to_owned()], request),
            (
                "members" | "ring" | "web" | "http" | "redis" | "rolling-restart" | "save" | "exit" | "quit",
                _,
            ) => {
                return Err(format!("invalid arguments for {verb}; `help {verb}` shows the usage"));
            }
            _ => return Err(help::unknown_command(first, self.lab.dir())),
        };
        Ok(Outcome { out: self.frontend.render(view, request)?, ok: true })
    }

    fn command(
        &mut self,
        command: Command,
        words: &[String],
        request: &ControlRequest,
    ) -> Result<Outcome, String> {
        let verb = &words[0].to_lowercase();
        let said = match command {
            Command::Status => {
                let reports = self.lab.report();
                let nodes = self.frontend.render(View::Nodes(reports, &self.lab), request)?;
                if request.json {
                    return Ok(Outcome { out: nodes, ok: true });
                }
                let (zones, client_faults) = (self.lab.zones(), self.lab.client_faults().described());
                let mut lines = vec![nodes];
                if !zones.is_empty() {
                    lines.extend(zone_lines(zones));
                }
                if !client_faults.is_empty() {
                    lines.push(client_faults_line(&client_faults));
                }
                lines
            }
            Command::Stop => {
                self.stopping = true;
                vec!["stopped the lab".to_owned()]
            }
            _ => {
                let (began, step) = (Instant::now(), self.as_step(&command, words));
                let result = self.execute(&command);
                let new_node = self.lab.take_new_node();
                let event = match (&result, step) {
                    (Ok(said), Some(step)) => Event::Command { step, printed: said.join("\n"), new_node },
                    (Ok(_), None) => Event::LeftOut("it had no effect".to_owned()),
                    (Err(error), _) => Event::LeftOut(format!("it failed: {error}")),
                };
                self.transcript.record(&words.join(" "), began, event);
                result?
            }
        };
        Ok(done(verb, &said, request))
    }

    /// A command as the step of a scenario. The prompt skips nodes that are not running, but a scenario would fail.
    fn as_step(&mut self, command: &Command, words: &[String]) -> Option<String> {
        let (Command::Kill(nodes) | Command::Pause(nodes)) = command else { return Some(words.join(" ")) };
        let is_affected = |node: &&String| match self.lab.state_of(node) {
            State::Paused { .. } => matches!(command, Command::Kill(_)),
            state => state.is_running(),
        };
        let nodes = Vec::from_iter(nodes.iter().filter(is_affected).cloned());
        (!nodes.is_empty()).then(|| format!("{} {}", words[0], nodes.join(",")))
    }

    fn execute(&mut self, command: &Command) -> Result<Vec<String>, String> {
        use Command::{Kill, Leave, Pause, Restart, Restore, Wipe};
        if let Kill(nodes) | Leave(nodes) | Pause(nodes) | Restart(nodes) | Restore(nodes) | Wipe(nodes) =
            command
        {
            self.learn_actors(nodes);
        }
        let addresses = self.lab.record().addresses();
        let mut said = self.lab.execute(command)?;
        if matches!(command, Restart(_)) {
            said.extend(program::replaced());
            if self.lab.record().addresses() != addresses {
                self.session = None;
            }
        }
        Ok(said)
    }

    fn load(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        if !words.is_empty() {
            match load::parse(words)? {
                Some(options) => {
                    let client = self.client()?;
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

    fn session(&mut self) -> Result<&mut dyn Session, String> {
        let connect = || self.frontend.connect(self.lab.connect_options(self.lab.record().addresses())?);
        let session = self.session.take().map_or_else(connect, Ok)?;
        Ok(self.session.insert(session).as_mut())
    }

    fn client(&mut self) -> Result<Client, String> {
        Ok(self.session()?.client().clone())
    }

    fn topology(&mut self) -> Result<Topology, String> {
        block_on(self.client()?.topology()).map_err(|error| error.to_string())
    }

    fn operate(
        &mut self,
        operation: Operation,
        request: &ControlRequest,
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
        let (journal, began) = (self.journal.clone(), Instant::now());
        // JSON and `via` show what one coordinator can find out.
        let mut answer = match operation.action == Action::Explain
            && !request.json
            && operation.options.via.is_none()
        {
            true => self.explain(&operation.key, request)?,
            false => {
                clients::run(self.session()?, &journal, operation.clone(), request, origin == Origin::Person)
            }
        };
        answer.dot.into_iter().for_each(|dot| journal.dots().learn_write(&operation.key, dot));
        match origin {
            Origin::OtherProcess => {}
            Origin::WebPage => self.web_contexts.remember(&operation.key, answer.context.clone()),
            Origin::Person | Origin::Script => self.contexts.remember(&operation.key, answer.context.clone()),
        }
        let outcome = Outcome { out: std::mem::take(&mut answer.out), ok: answer.verdict == Verdict::Ok };
        self.transcript.record(
            without_prompt(&request.line),
            began,
            Event::Request(operation.into(), answer.into()),
        );
        Ok(outcome)
    }
}

/// A successful outcome with these output lines.
fn done(verb: &str, said: &[String], request: &ControlRequest) -> Outcome {
    let out = if request.json {
        let said = said.iter().map(String::as_str).collect();
        to_line(&DoneJson { command: verb, done: true, said, error: None })
    } else {
        said.join("\n")
    };
    Outcome { out, ok: true }
}

fn zone_lines(zones: &Zones) -> [String; 2] {
    let all = zones.names().into_iter().map(|zone| format!("{zone} ({})", zones.nodes_in(zone).join(", ")));
    [format!("zones: {}", Vec::from_iter(all).join(", ")), round_trips_line(zones)]
}

fn client_faults_line(faults: &[String]) -> String {
    format!("client faults: {}", if faults.is_empty() { "none".to_owned() } else { faults.join("; ") })
}
