//! A connection to a cluster that runs operations and returns their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{block_on, or};
use starling_client::{AskError, Client, ConnectError, ReadError, UnknownOutcome, WriteError};
use starling_core::causality::Refusal;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{Code, MapEdit, Mutation, Outcome, Problem, Written};
use starling_text::request::{Action, Operation, Options};

use super::answer::Answer;
use super::atomic::{self, Update};
use super::key_list::KeyList;
use super::transaction::Transacted;
use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::failure::Failure;
use crate::output::node_names::{NodeNames, find_member};

/// How long an interactive operation waits when too few replicas are available, unless a deadline was given.
/// Scripts wait until the default deadline instead, because nodes may need 2 s to reconnect after `heal`.
const INTERACTIVE_REPLICA_WAIT: Duration = Duration::from_secs(1);

/// How often a running operation checks whether it was interrupted.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A connection to a cluster.
pub(crate) struct Session {
    connector: Connector,
    client: Client,
    /// Clients that send every request to one node, by node name, for operations with `via=`.
    pinned: BTreeMap<Name, Client>,
    names: NodeNames,
    /// Set by Ctrl-C to interrupt the current operation.
    interrupted: Option<Arc<AtomicBool>>,
    /// Whether `--deadline` was given.
    has_deadline: bool,
}

impl Session {
    /// Connects using the command-line options and their defaults.
    pub(crate) fn connect(connection: &ConnectionArgs) -> Result<Session, Failure> {
        Session::try_connect(connection)?.map_err(Failure::failed)
    }

    /// Like [`connect`](Session::connect), but tells unusable options from a failed connection.
    pub(crate) fn try_connect(connection: &ConnectionArgs) -> Result<Result<Session, ConnectError>, Failure> {
        let connection = connection.clone().or_defaults()?;
        Ok(Session::open(connection.connector()?).map(|session| {
            session.client.use_names(connection.connect.iter().map(|text| text.trim().to_owned()));
            Session { has_deadline: connection.deadline.is_some(), ..session }
        }))
    }

    /// Connects with options that are already resolved. Unlike a session from `connect`, this one has no host
    /// names to re-resolve, and behaves as if `--deadline` was not given.
    pub(crate) fn open(connector: Connector) -> Result<Session, ConnectError> {
        let client = connector.connect()?;
        let names = NodeNames::of_members(&client.members());
        Ok(Session {
            connector,
            client,
            pinned: BTreeMap::new(),
            names,
            interrupted: None,
            has_deadline: false,
        })
    }

    /// Makes operations abort as soon as this flag is set.
    pub(crate) fn interrupt_by(&mut self, flag: Arc<AtomicBool>) {
        self.interrupted = Some(flag);
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// The client reloads its certificate files only while the session exists.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The names of the nodes, for showing results. Refreshed when a result contains an unknown node.
    pub(crate) fn names(&self) -> &NodeNames {
        &self.names
    }

    /// Runs one operation. `is_interactive` marks it as interactive, so that it fails sooner if too few
    /// replicas are available; see [`INTERACTIVE_REPLICA_WAIT`].
    pub(crate) fn run(&mut self, operation: &Operation, is_interactive: bool) -> Answer {
        let client = match self.client_for(&operation.options) {
            Ok(client) => client,
            Err(problem) => return Answer::failed(operation, problem),
        };
        let wait = self.wait_for_owners(&operation.options, is_interactive);
        let answer = match &self.interrupted {
            None => block_on(run(&client, operation, wait)),
            Some(flag) => block_on(or(run(&client, operation, wait), interrupted(flag, operation))),
        };
        self.learn_names(&answer, &client);
        answer
    }

    /// Runs operations that share the same options concurrently, and returns their results in order.
    pub(crate) fn run_all(&mut self, operations: &[Operation], is_interactive: bool) -> Vec<Answer> {
        let Some(first) = operations.first() else { return Vec::new() };
        let client = match self.client_for(&first.options) {
            Ok(client) => client,
            Err(problem) => {
                return operations
                    .iter()
                    .map(|operation| Answer::failed(operation, problem.clone()))
                    .collect();
            }
        };
        let wait = self.wait_for_owners(&first.options, is_interactive);
        let answers = if first.options.consistent {
            block_on(get_consistently(&client, operations, wait))
        } else {
            block_on(client.batch(operations.iter().map(|operation| run(&client, operation, wait))))
        };
        answers.iter().for_each(|answer| self.learn_names(answer, &client));
        answers
    }

    fn wait_for_owners(&self, options: &Options, is_interactive: bool) -> Duration {
        let has_deadline = self.has_deadline || options.deadline.is_some();
        if is_interactive && !has_deadline { INTERACTIVE_REPLICA_WAIT } else { Duration::MAX }
    }

    /// Refreshes the names if a result contains an unknown node.
    fn learn_names(&mut self, answer: &Answer, client: &Client) {
        let mentioned: Vec<NodeId> = match answer {
            Answer::Written(written) => [written.acks.as_slice(), &written.hinted].concat(),
            Answer::Read(read) => read.replies.clone(),
            Answer::Explained(Ok(explained)) => {
                explained.replicas.iter().map(|replica| replica.node).collect()
            }
            Answer::Updated(_) | Answer::Explained(Err(_)) | Answer::Listed(_) | Answer::Transacted(_) => {
                Vec::new()
            }
        };
        if mentioned.iter().any(|node| !self.names.knows(*node)) {
            self.names = NodeNames::of_members(&client.members());
        }
    }

    /// Corrects the case of `name` if it matches exactly one member case-insensitively.
    fn with_known_case(&self, name: &Name) -> Name {
        let members = self.client.members();
        find_member(members.iter(), name.as_str()).map_or(name, |member| &member.entry.name).clone()
    }

    /// Returns the client to use, which is a pinned one if the options have a `via`.
    fn client_for(&mut self, options: &Options) -> Result<Client, Problem> {
        let via = options.via.as_ref().map(|via| self.with_known_case(via));
        let Some(via) = via.filter(|via| self.connector.options.via.as_ref() != Some(via)) else {
            return Ok(self.client.clone());
        };
        if let Some(client) = self.pinned.get(&via) {
            return Ok(client.clone());
        }
        let client = self
            .connector
            .connect_via(via.clone())
            .map_err(|error| Problem::new(Code::Connection, error.to_string()))?;
        self.pinned.insert(via, client.clone());
        Ok(client)
    }
}

/// Waits until the flag is set, and then returns the result of an interrupted operation.
async fn interrupted(flag: &AtomicBool, operation: &Operation) -> Answer {
    while !flag.load(Ordering::Relaxed) {
        async_std::task::sleep(INTERRUPT_POLL_INTERVAL).await;
    }
    let problem = Problem::new(Code::Timeout, "interrupted while waiting for the response");
    let unknown = UnknownOutcome { problem: problem.clone(), dot: None, acks: Vec::new(), attempts: 1 };
    let unknown = WriteError::Unknown(Box::new(unknown));
    match Answer::failed(operation, problem) {
        // The write was sent and may still be applied.
        Answer::Written(written) => Answer::Written(Written { outcome: Outcome::Unknown, ..written }),
        Answer::Updated(_) => Answer::Updated(Update::Failed(unknown)),
        Answer::Transacted(transacted) => {
            Answer::Transacted(Transacted { result: Err(unknown), ..transacted })
        }
        other => other,
    }
}

/// Runs gets as one consistent read.
async fn get_consistently(client: &Client, gets: &[Operation], wait_for_owners: Duration) -> Vec<Answer> {
    match client.get_many(gets.iter().map(|get| &get.key)).wait_for_owners(wait_for_owners).consistent().await
    {
        Ok(readings) => readings.into_iter().map(|reading| Answer::Read(reading.into())).collect(),
        Err(error) => gets.iter().map(|get| Answer::failed(get, error.problem().clone())).collect(),
    }
}

/// Runs one operation to completion.
async fn run(client: &Client, operation: &Operation, wait_for_owners: Duration) -> Answer {
    let options = &operation.options;
    let atomic_key = || atomic::key_of(client, operation, wait_for_owners);
    let write = |mutation| write(client, operation, mutation, wait_for_owners);
    match &operation.action {
        Action::Get | Action::MapGet => {
            // Always go through a coordinator, instead of letting the client switch to reading from the
            // replicas directly. Someone who partitions the network wants to see how the nodes behave, so the
            // fiftieth get should take the same path as the first.
            let mut get =
                client.get(&operation.key).coordinated().r(options.r).wait_for_owners(wait_for_owners);
            get = get.atomic_if_set(options.atomic);
            if let Some(deadline) = options.deadline {
                get = get.deadline(deadline);
            }
            match get.await {
                Ok(reading)
                    if operation.action == Action::MapGet && !reading.is_map() && !reading.is_absent() =>
                {
                    Answer::failed(operation, Problem::from(Refusal::NotAMap))
                }
                Ok(reading) => Answer::Read(reading.into()),
                Err(ReadError::Unavailable(problem) | ReadError::Refused(problem)) => {
                    Answer::failed(operation, problem)
                }
            }
        }
        Action::Increment(amount) if operation.is_atomic_update() => {
            Answer::Updated(Update::increment(atomic_key(), *amount, options.ttl).await)
        }
        Action::Expire(ttl) => Answer::Updated(Update::expire(atomic_key(), *ttl).await),
        Action::Set(value) => write(Mutation::plain(Some(value.clone()), None)).await,
        Action::Put(value) => write(put_or_delete(Some(value.clone()), options)).await,
        Action::Delete => write(put_or_delete(None, options)).await,
        Action::Increment(by) => write(Mutation::Increment { by: *by }).await,
        Action::MapPut { field, value } => write(map_edit(field, Some(value.clone()), options)).await,
        Action::MapRemove { field } => write(map_edit(field, None, options)).await,
        Action::Explain => Answer::Explained(client.explain(&operation.key).await.map_err(ask_problem)),
        Action::List => Answer::Listed(KeyList::read(client, operation, wait_for_owners).await),
        Action::Transaction(clauses) => {
            Answer::Transacted(Transacted::run(client, clauses, options.deadline, wait_for_owners).await)
        }
    }
}

fn put_or_delete(value: Option<Bytes>, options: &Options) -> Mutation {
    match &options.condition {
        Some(condition) => Mutation::conditional(value, condition.clone()),
        None => Mutation::plain(value, options.context.clone()),
    }
}

fn map_edit(field: &Bytes, value: Option<Bytes>, options: &Options) -> Mutation {
    let edit = MapEdit::field(field.clone(), value);
    Mutation::from(if options.context.is_some() { edit.with_context(options.context.clone()) } else { edit })
}

/// Runs a write. A conditional write always uses a strict majority.
async fn write(
    client: &Client,
    operation: &Operation,
    mutation: Mutation,
    wait_for_owners: Duration,
) -> Answer {
    let (options, is_conditional) = (&operation.options, mutation.is_conditional());
    let mut write = client.write(operation.key.clone(), mutation).wait_for_owners(wait_for_owners);
    write = match options.sloppy {
        _ if is_conditional => write,
        Some(true) => write.w(options.w).sloppy(),
        Some(false) | None => write.w(options.w),
    };
    if let Action::Set(_) = operation.action {
        write = write.replacing_current();
    }
    if let Some(deadline) = options.deadline {
        write = write.deadline(deadline);
    }
    if let Some(ttl) = options.ttl {
        write = write.ttl(ttl);
    }
    Answer::Written(write.answer().await)
}

/// Converts a query error to a `Problem`.
pub(crate) fn ask_problem(error: AskError) -> Problem {
    match error {
        AskError::Unavailable(problem) | AskError::Refused(problem) => problem,
        AskError::NoSuchNode(_) => Problem::new(Code::BadRequest, error.to_string()),
    }
}
