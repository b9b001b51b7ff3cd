//! Cluster queries and node administration.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::stagger::first_success;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::activity::{Activity, ActivityRequest};
use starling_core::wire::client::{
    AdminAnswer, AdminRequest, Answer, ChangePage, Explanation, KeyRequest, LocalRecord, NodeSettings,
    PollChanges, ReadLocal, Request, RingAnswer, RingRequest, ServerRequest, Status, Topology,
};
use starling_core::wire::link::{Question, Relay};

use crate::client::Client;
use crate::client::bytes_of;
use crate::cluster::Cluster;
use crate::error::{AdminError, AskError, ReadError};
use crate::operation::query::{Query, TOPOLOGY};
use crate::operation::topology_refresh::refresh;
use crate::operation::{self, Target};
use crate::options::CommonOptions;

/// How long a question waits for its answer before it is also sent through another node, and through how many.
const RELAY_AFTER: Duration = Duration::from_millis(250);
const RELAYS_MAX: usize = 4;

impl Client {
    /// Reports which replica holds which sibling of a key, and what is blocking garbage collection of its
    /// tombstone. Any client role may call this.
    pub async fn explain(&self, key: impl AsRef<[u8]>) -> Result<Explanation, AskError> {
        let key = bytes_of(key);
        let extract = |answer| match answer {
            Answer::Explained(explanation) => Some(explanation),
            _ => None,
        };
        let target = self.cluster.via().map_or(Target::Key(&key), Target::Node);
        self.ask(target, Request::Key(KeyRequest::Explain { key: key.clone() }), extract).await
    }

    /// Fetches one node's view of the members and the ring. Asks the
    /// [`ConnectOptions::via`](crate::ConnectOptions::via) node if that is set, and any node otherwise.
    pub async fn topology(&self) -> Result<Topology, AskError> {
        let target = self.cluster.via().map_or(Target::Any, Target::Node);
        let result =
            operation::run(&self.cluster, self.cluster.policy(target, self.common()), TOPOLOGY).await;
        result.map(|success| success.value).map_err(AskError::from)
    }

    /// Fetches the named node's view of the members and the ring.
    pub async fn topology_of(&self, node: &Name) -> Result<Topology, AskError> {
        self.ask_node(node, Question::Topology, TOPOLOGY.extract).await
    }

    /// Asks one node which Starling version each node runs. The node to ask is chosen as for
    /// [`topology`](Client::topology).
    pub async fn program_versions(&self) -> Result<BTreeMap<NodeId, String>, AskError> {
        let extract = |answer| match answer {
            Answer::Releases(releases) => Some(releases),
            _ => None,
        };
        let target = self.cluster.via().map_or(Target::Any, Target::Node);
        self.ask(target, Request::Server(ServerRequest::Releases), extract).await
    }

    /// Fetches the versioned ring from the named node, or from any node. If that node is the leader for ring
    /// changes, it also starts the change that `request` asks for.
    #[doc(hidden)]
    pub async fn ring(&self, node: Option<&Name>, request: RingRequest) -> Result<RingAnswer, AskError> {
        let extract = |answer| match answer {
            Answer::Ring(ring) => Some(ring),
            _ => None,
        };
        match node {
            Some(name) => self.ask_node(name, Question::Ring(request), extract).await,
            None => {
                self.ask(
                    self.cluster.via().map_or(Target::Any, Target::Node),
                    Request::from(request),
                    extract,
                )
                .await
            }
        }
    }

    /// Fetches the named node's local record of a key, without consulting other replicas. Does not retry.
    #[doc(hidden)]
    pub async fn local_record(&self, node: &Name, key: &[u8]) -> Result<LocalRecord, AskError> {
        let target = Target::Node(self.node(node).await.ok_or_else(|| AskError::NoSuchNode(node.clone()))?);
        let extract = |answer| match answer {
            Answer::LocalRecord(local) => Some(local),
            _ => None,
        };
        let query = Query { request: Request::from(ReadLocal { key: bytes_of(key) }), extract };
        let once = CommonOptions { attempts: 1, ..self.common() };
        let result = operation::run(&self.cluster, self.cluster.policy(target, once), query).await;
        result.map(|success| success.value).map_err(AskError::from)
    }

    /// Sends one poll for a watch. Returns the page of changes and the node that sent it.
    #[doc(hidden)]
    pub async fn poll_changes(&self, ask: PollChanges) -> Result<(ChangePage, NodeId), ReadError> {
        let extract = |answer| match answer {
            Answer::Changes(page) => Some(page),
            _ => None,
        };
        let query = Query { request: Request::from(ask), extract };
        let target = self.cluster.via().map_or(Target::Any, Target::Node);
        let result = operation::run(&self.cluster, self.cluster.policy(target, self.common()), query).await;
        result.map(|success| (success.value, success.node)).map_err(ReadError::from)
    }

    /// Fetches the named node's status. If the client cannot reach the node, it asks through another one.
    pub async fn status(&self, node: &Name) -> Result<Status, AskError> {
        let extract = |answer| match answer {
            Answer::Status(status) => Some(status),
            _ => None,
        };
        self.ask_node(node, Question::Status, extract).await
    }

    /// Fetches the named node's settings.
    #[doc(hidden)]
    pub async fn settings(&self, node: &Name) -> Result<NodeSettings, AskError> {
        let extract = |answer| match answer {
            Answer::Settings(settings) => Some(settings),
            _ => None,
        };
        self.ask_node(node, Question::Settings, extract).await
    }

    /// Reads or edits the access list, on the named node or on any.
    #[doc(hidden)]
    pub async fn access(
        &self,
        node: Option<&Name>,
        request: AccessRequest,
    ) -> Result<AccessAnswer, AskError> {
        let extract = |answer| match answer {
            Answer::Access(answer) => Some(*answer),
            _ => None,
        };
        let node = node.and_then(|name| self.cluster.view().node_named(name));
        let target = self.cluster.via().or(node).map_or(Target::Any, Target::Node);
        self.ask(target, Request::Server(ServerRequest::Access(Box::new(request))), extract).await
    }

    /// Fetches what the named node is doing.
    #[doc(hidden)]
    pub async fn activity(&self, node: &Name, request: ActivityRequest) -> Result<Activity, AskError> {
        let target = Target::Node(self.node(node).await.ok_or_else(|| AskError::NoSuchNode(node.clone()))?);
        let extract = |answer| match answer {
            Answer::Activity(activity) => Some(*activity),
            _ => None,
        };
        self.ask(target, Request::from(request), extract).await
    }

    /// Sends an administrative request to the named node. Requires a certificate with the admin role.
    ///
    /// The request is never retried. If the response is lost, the error is [`AdminError::Unknown`].
    pub async fn admin(&self, node: &Name, request: AdminRequest) -> Result<AdminAnswer, AdminError> {
        self.send_admin(node, Request::from(request)).await
    }

    /// Like [`admin`](Client::admin), but also for the requests that only the lab sends.
    #[doc(hidden)]
    pub async fn send_admin(&self, node: &Name, request: Request) -> Result<AdminAnswer, AdminError> {
        let target = Target::Node(self.node(node).await.ok_or_else(|| AdminError::NoSuchNode(node.clone()))?);
        let extract = |answer| match answer {
            Answer::Admin(answer) => Some(answer),
            _ => None,
        };
        let query = Query { request, extract };
        let once = CommonOptions { attempts: 1, ..self.common() };
        let result = operation::run(&self.cluster, self.cluster.policy(target, once), query).await;
        result.map(|success| success.value).map_err(AdminError::from)
    }

    /// Asks a node directly and, if it is slow to answer, also through others. A node behind NAT can be reached only over
    /// the links that it has to its peers.
    async fn ask_node<T>(
        &self,
        name: &Name,
        question: Question,
        extract: impl Fn(Answer) -> Option<T>,
    ) -> Result<T, AskError> {
        let to = self.node(name).await.ok_or_else(|| AskError::NoSuchNode(name.clone()))?;
        let (platform, common, extract) = (&self.cluster.platform, self.common(), &extract);
        let (pause, began) = ((common.deadline / 8).min(RELAY_AFTER), platform.now());
        let others = self.members().into_iter().filter(|member| member.reachable && member.entry.id != to);
        let routes = std::iter::once(to).chain(others.map(|member| member.entry.id).take(RELAYS_MAX));
        let attempts = Vec::from_iter(routes).into_iter().map(async |node| {
            let (request, common) = match node == to {
                true => (question.clone().into(), common),
                false => {
                    let deadline = common.deadline.saturating_sub(platform.now().since(began));
                    (
                        Request::from(Relay { to, question: question.clone() }),
                        CommonOptions { attempts: 1, deadline, ..common },
                    )
                }
            };
            let result = operation::run(
                &self.cluster,
                self.cluster.policy(Target::Node(node), common),
                Query { request, extract },
            )
            .await;
            match result.map(|success| success.value).map_err(AskError::from) {
                Err(error @ AskError::Unavailable(_)) => Err((node != to, error)),
                answered => Ok(answered),
            }
        });
        first_success(attempts, || platform.sleep(pause)).await.unwrap_or_else(|mut errors| {
            // The node's own word says most, and then the failure of the direct attempt.
            errors.sort_by_key(|(is_relayed, error)| {
                (!error.to_string().contains(Relay::NOT_ADVERTISED), *is_relayed)
            });
            Err(errors.remove(0).1)
        })
    }

    async fn ask<T>(
        &self,
        target: Target<'_>,
        request: Request,
        extract: impl Fn(Answer) -> Option<T>,
    ) -> Result<T, AskError> {
        let query = Query { request, extract };
        let result = operation::run(&self.cluster, self.cluster.policy(target, self.common()), query).await;
        result.map(|success| success.value).map_err(AskError::from)
    }

    fn common(&self) -> CommonOptions {
        CommonOptions::new(&self.cluster.options.deadlines)
    }

    /// Looks up a node by name, refreshing the topology if the name is unknown.
    pub(crate) async fn node(&self, name: &Name) -> Option<NodeId> {
        let known = self.cluster.view().node_named(name);
        if known.is_none() {
            let _ = refresh(&self.cluster).await;
        }
        known.or_else(|| self.cluster.view().node_named(name))
    }
}

impl Cluster {
    /// The node that all requests go through, if [`ConnectOptions::via`](crate::ConnectOptions::via) is set.
    pub(crate) fn via(&self) -> Option<NodeId> {
        let name = self.options.via.as_ref()?;
        self.view().node_named(name).or(self.initial_via)
    }
}
