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
use starling_lab::interpreter::frontend::{self, Frontend, Observed, Operated, View};
use starling_lab::process::TOKENS_FILE;
use starling_lab::web::SeedParser;
use starling_redis::{Address, Allowed, Listener, Options, Pipelines};
use starling_scenario::snapshot::Verdict;
use starling_text::request::Operation;

use super::status::{reports_json, reports_table};
use crate::cluster::wait::wait_until_caught_up;
use crate::commands::gateway::{DEADLINE, access_of};
use crate::commands::members::{self, matrix};
use crate::commands::{ring, sim, token};
use crate::output::node_names::NodeNames;
use crate::output::{self, OutputOptions, escape};
use crate::requests::answer::Answer;
use crate::requests::atomic::Update;
use crate::requests::gc_status;
use crate::requests::session::Session;

const TOKEN_NAME: &str = "lab";

pub(super) struct CommandLine {
    /// Set by Ctrl-C to interrupt the current operation.
    pub(super) interrupted: Option<Arc<AtomicBool>>,
    pub(super) allowed: Allowed,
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
            View::GcStatus(status, client) => {
                gc_status::sentence(&status, &NodeNames::of_members(&client.members()))
            }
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
            authenticator: Some(Box::new(move |token| access_of(&tokens, None, token))),
            pipelines,
            allowed: self.allowed,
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

    fn operate(&mut self, operation: &Operation, request: &ControlRequest, is_at_prompt: bool) -> Operated {
        let answer = self.run(operation, request.is_interactive);
        let shown = OutputOptions { json: request.json, base64: request.base64 };
        let render = if is_at_prompt { Answer::render_briefly } else { Answer::render };
        let (dot, replicas) = match &answer {
            Answer::Written(written) if written.hinted.is_empty() => (written.dot, &written.acks[..]),
            Answer::Written(written) => (written.dot, &[][..]),
            Answer::Read(read) => (None, &read.replies[..]),
            _ => (None, &[][..]),
        };
        let line = escape::without_styles(&answer.line(operation, self.names(), false));
        Operated {
            out: render(&answer, operation, self.names(), shown),
            line: line.rsplit_once("  context=").map_or(&*line, |(result, _)| result).to_owned(),
            verdict: verdict(&answer),
            context: answer.context(),
            dot,
            observed: observed(&answer),
            only_replica: (replicas.len() == 1 && self.client().owners("").len() > 1)
                .then(|| self.names().of(replicas[0])),
        }
    }
}

fn verdict(answer: &Answer) -> Verdict {
    match observed(answer) {
        _ if answer.is_success() => Verdict::Ok,
        Observed::Outcome(Outcome::Unknown) => Verdict::Unknown,
        _ => Verdict::Failed,
    }
}

fn observed(answer: &Answer) -> Observed {
    match answer {
        Answer::Written(written) if written.found.is_some() => Observed::Outcome(Outcome::NotApplied),
        Answer::Written(written) => Observed::Outcome(written.outcome),
        Answer::Updated(Update::Number(_) | Update::Ttl(_)) => Observed::Outcome(Outcome::Committed),
        Answer::Updated(Update::Failed(WriteError::Unknown(_))) => Observed::Outcome(Outcome::Unknown),
        Answer::Updated(_) => Observed::Outcome(Outcome::NotApplied),
        Answer::Transacted(transacted) => Observed::Outcome(match transacted.result {
            _ if answer.is_success() => Outcome::Committed,
            Err(WriteError::Unknown(_)) => Outcome::Unknown,
            _ => Outcome::NotApplied,
        }),
        _ if !answer.is_success() => Observed::Unavailable,
        Answer::Read(read) => {
            match Vec::from_iter(read.values.iter().filter_map(|sibling| sibling.value.clone())) {
                values if !values.is_empty() => Observed::Values(values),
                _ if read.deleted => Observed::Deleted,
                _ => Observed::Absent,
            }
        }
        Answer::Listed(Ok(list)) if list.count.is_none() && list.next.is_none() => {
            Observed::Keys(list.keys.clone())
        }
        Answer::Listed(_) | Answer::Explained(_) => Observed::Other,
    }
}
