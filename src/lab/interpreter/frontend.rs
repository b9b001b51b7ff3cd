//! The interpreter's interface to the command line: terminal output, and the parts of other commands that
//! the lab's commands reuse, so that `get`, `members` and `ring` print what `starling` itself prints.

use std::time::Duration;

use bytes::Bytes;
use starling_client::{Client, ConnectOptions, Topology};
use starling_core::causality::{ContextToken, Dot};
use starling_core::wire::client::{GcStatus, Outcome};
use starling_redis::Pipelines;
use starling_scenario::snapshot::Verdict;
use starling_scenario::target::ReplicaContent;
use starling_text::request::Operation;

use crate::cluster::{Lab, NodeReport};
use crate::control::ControlRequest;
use crate::web::SeedParser;

pub trait Frontend {
    fn connect(&self, options: ConnectOptions) -> Result<Box<dyn Session>, String>;

    /// Formats a view as text or JSON, as the request asks.
    fn render(&self, view: View<'_>, request: &ControlRequest) -> Result<String, String>;

    /// Waits like `starling status --wait`, for as long as `keep_waiting` returns true.
    fn wait_until_caught_up(
        &self,
        options: ConnectOptions,
        timeout: Duration,
        keep_waiting: &mut dyn FnMut() -> bool,
    ) -> Result<(), String>;

    /// Issues a bearer token for this run of the lab, replacing the token of the previous run.
    fn issue_token(&self, lab: &Lab) -> Result<String, String>;

    /// Starts a Redis gateway that runs until the lab exits, and returns its URL.
    fn start_gateway(&self, lab: &Lab, pipelines: Pipelines) -> Result<String, String>;

    fn seed_parser(&self) -> SeedParser;
}

/// A connection that runs operations on keys, as `starling shell` does.
pub trait Session {
    fn client(&self) -> &Client;

    /// `is_at_prompt` leaves out most contexts, which the prompt remembers.
    fn operate(&mut self, operation: &Operation, request: &ControlRequest, is_at_prompt: bool) -> Operated;
}

/// The result of an operation on a key.
pub struct Operated {
    /// The text that the prompt prints.
    pub out: String,
    /// The result as plain text without its context, whatever format the request asks for.
    pub line: String,
    pub verdict: Verdict,
    /// The context that a successful read or write returned.
    pub context: Option<ContextToken>,
    /// The dot of a write.
    pub dot: Option<Dot>,
    pub observed: Observed,
    /// The replica that replied, if only one did.
    pub only_replica: Option<String>,
}

/// A result in the terms of a scenario's expectations.
#[derive(PartialEq, Eq)]
pub enum Observed {
    Outcome(Outcome),
    Values(Vec<Bytes>),
    Keys(Vec<Bytes>),
    /// The copy on each replica that replied to `explain`.
    Held(Vec<(String, ReplicaContent)>),
    Deleted,
    Absent,
    Unavailable,
    Other,
}

/// The data that a command shows.
pub enum View<'a> {
    Nodes(Vec<NodeReport>, &'a Lab),
    /// One node's view of the members. Without a client, their versions are left out.
    Members(Topology, Option<Client>),
    /// Every node's view of the members.
    Matrix(Client),
    /// The replicas of a key, or else each node's share of the ring.
    Ring(Option<Bytes>, Topology),
    /// Why a tombstone is kept.
    GcStatus(GcStatus, Client),
}
