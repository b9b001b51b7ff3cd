//! Gives the lab's interpreter its terminal output, and the parts of other commands that it reuses.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, ConnectOptions, Role, WriteError};
use starling_core::wire::client::Outcome;
use starling_http::tokens::{self, Tokens};
use starling_lab::cluster::Lab;
use starling_lab::control::ControlRequest;
use starling_lab::interpreter::frontend::{self, Frontend, Operated, View};
use starling_lab::process::TOKENS_FILE;
use starling_lab::web::SeedParser;
use starling_redis::{Address, Listener, Options, Pipelines};
use starling_scenario::snapshot::Verdict;
use starling_text::request::Operation;

use super::status::{reports_json, reports_table};
use crate::cluster::wait::wait_until_caught_up;
use crate::commands::gateway::{DEADLINE, access_of};
use crate::commands::members::{self, matrix};
use crate::commands::{ring, sim, token};
use crate::output::{self, Columns, OutputOptions, escape};
use crate::requests::answer::Answer;
use crate::requests::atomic::Update;
use crate::requests::session::Session;

const TOKEN_NAME: &str = "lab";

pub(super) struct CommandLine {
    /// Set by Ctrl-C to interrupt the current operation.
    pub(super) interrupted: Option<Arc<AtomicBool>>,
}

impl Frontend for CommandLine {
    fn connect(&self, options: ConnectOptions) -> Result<Box<dyn frontend::Session>, String> {
        let mut session = Session::open(options.into()).map_err(|error| error.to_string())?;
        if let Some(flag) = &self.interrupted {
            session.interrupt_by(Arc::clone(flag));
        }
        Ok(Box::new(session))
    }

    fn render(&self, view: View<'_>, request: &ControlRequest) -> Result<String, String> {
        let shown = OutputOptions { json: request.json, base64: request.base64 };
        Ok(match view {
            View::Nodes(reports, lab) if shown.json => {
                reports_json(reports, lab.zones(), &lab.client_faults().described())
            }
            View::Nodes(reports, _) => reports_table(&reports),
            View::Members(topology, client) => {
                let programs = client.as_ref().map(members::program_versions).unwrap_or_default();
                members::render(&topology, &programs, shown.json)
            }
            View::Matrix(client) => matrix::render(&matrix::ask(&client), shown.json),
            View::Ring(key, topology) => ring::render(&topology, key.as_deref(), shown)?,
            View::Help(usages) => help(usages),
        })
    }

    fn wait_until_caught_up(
        &self,
        options: ConnectOptions,
        timeout: Duration,
        keep_waiting: &mut dyn FnMut() -> bool,
    ) -> Result<(), String> {
        let spinner = output::spinner("");
        wait_until_caught_up(&options.into(), timeout, |why| {
            spinner.set_message(escape::controls(why).into_owned());
            keep_waiting()
        })
    }

    fn issue_token(&self, lab: &Lab) -> Result<String, String> {
        let file = lab.dir().join(TOKENS_FILE);
        // Ignore errors here. On the first run there is no token to remove, and any other error makes `add` fail
        // too.
        let _ = token::remove(&file, TOKEN_NAME);
        token::add(&file, TOKEN_NAME, &Role::Writer.into())
    }

    /// The URL contains a token, because every user of this machine can reach the port.
    fn start_gateway(&self, lab: &Lab, pipelines: Pipelines) -> Result<String, String> {
        let mut connection = lab.connect_options(lab.record().addresses())?;
        connection.deadlines.request = DEADLINE;
        let client = block_on(Client::connect(connection)).map_err(|error| error.to_string())?;
        let (token, line) =
            tokens::generate("lab", &Role::Writer.into()).map_err(|error| error.to_string())?;
        let tokens = Tokens::parse(&line)?;
        let options = Options {
            authenticator: Some(Box::new(move |token| access_of(&tokens, token))),
            pipelines,
            ..Options::default()
        };
        let listener = Listener::bind(&Address::Tcp((Ipv4Addr::LOCALHOST, 0).into()))
            .map_err(|error| format!("cannot open a port for the gateway: {error}"))?;
        let url = listener.address().url("redis").replace("://", &format!("://default:{token}@"));
        let faults = Box::new(lab.client_faults().clone());
        async_std::task::spawn(starling_redis::serve_with_faults(listener, client, options, faults));
        Ok(url)
    }

    fn seed_parser(&self) -> SeedParser {
        sim::SimArgs::parse_seed
    }
}

impl frontend::Session for Session {
    fn client(&self) -> &Client {
        Session::client(self)
    }

    fn operate(&mut self, operation: &Operation, request: &ControlRequest) -> Operated {
        let answer = self.run(operation, request.is_interactive);
        let shown = OutputOptions { json: request.json, base64: request.base64 };
        Operated {
            out: answer.render(operation, self.names(), shown),
            line: escape::without_styles(&answer.line(operation, self.names(), false)),
            verdict: verdict(&answer),
            context: answer.context(),
        }
    }
}

fn verdict(answer: &Answer) -> Verdict {
    match answer {
        _ if answer.is_success() => Verdict::Ok,
        Answer::Written(written) if written.outcome == Outcome::Unknown => Verdict::Unknown,
        Answer::Updated(Update::Failed(WriteError::Unknown(_))) => Verdict::Unknown,
        _ => Verdict::Failed,
    }
}

fn help(usages: Vec<[&str; 2]>) -> String {
    let mut columns = Columns::new(&["command", "what it does"]);
    usages.into_iter().for_each(|row| columns.row(row));
    columns.text()
}

#[cfg(test)]
mod tests {
    use starling_lab::interpreter::{command_names, usages};
    use starling_scenario::command::VERBS;

    use super::*;

    #[test]
    fn every_command_completes_and_is_in_the_help() {
        let all = help(usages(None));
        for (verb, usage, _) in VERBS {
            assert!(command_names().contains(verb), "{verb}");
            assert!(all.contains(usage), "{usage}");
        }
        for word in command_names() {
            assert!(all.lines().any(|line| line.starts_with(word)), "{word}");
            let forms = if word == "map" { 3 } else { 1 };
            assert_eq!(help(usages(Some(word))).lines().count(), 1 + forms, "{word}");
        }
    }
}
