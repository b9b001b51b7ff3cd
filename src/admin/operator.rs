//! Sends a command's requests to the right node.

use std::time::Duration;

use starling_client::{AskError, Client, Name};
use starling_core::access::{AccessList, KeyId};
use starling_core::time::Moment;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Code, Problem, Reason, RingAnswer, RingRequest, Topology};

use crate::error::{Result, failed};

pub const NOT_ENABLED: &str = "this cluster has no access list yet: run `starling access enable` on a peer";

pub const OWN_CA: &str = "this cluster authenticates by its own CA, and has no access list. Add nodes and clients with \
                      `starling init DIR`, or with `starling cert` and `starling token add`";

/// How often to resend a request to the leader of ring changes, which forgets it within a few seconds.
pub(crate) const REPEAT_EVERY: Duration = Duration::from_secs(1);

pub(crate) const POLL_EVERY: Duration = Duration::from_millis(100);

/// How long the members may take to notice that one of them is down or shut out, or that the ring has removed it.
pub(crate) const DETECTION_MAX: Duration = Duration::from_secs(20);

/// One command's connection to a cluster.
#[derive(Clone, Debug)]
pub struct Operator {
    pub client: Client,
    /// The peer whose key the command uses, and that key.
    pub(crate) own: Option<(Name, KeyId)>,
    /// The node to ask about the ring; any node if `None`.
    pub(crate) leader: Option<Name>,
}

impl Operator {
    /// The first question about the ring goes to `via`, or else to this machine's peer.
    #[must_use]
    pub fn new(client: Client, own: Option<(Name, KeyId)>, via: Option<Name>) -> Operator {
        let operator = Operator { client, own, leader: None };
        Operator { leader: via.or_else(|| operator.running_peer().cloned()), ..operator }
    }

    /// Fetches the ring from the leader. Retries, because another node takes a few seconds to replace a failed leader.
    pub async fn ring(&mut self) -> Result<RingAnswer> {
        let began = self.now();
        loop {
            match ask_leader(&self.client, &mut self.leader, &RingRequest::QUESTION).await {
                Err(problem) if self.now().since(began) <= DETECTION_MAX && !is_refusal(&problem) => {
                    self.sleep(REPEAT_EVERY).await;
                }
                result => return result,
            }
        }
    }

    pub(crate) async fn topology_of_leader(&self) -> Result<Topology> {
        let topology = match &self.leader {
            Some(leader) => self.client.topology_of(leader).await,
            None => self.client.topology().await,
        };
        topology.map_err(problem_of)
    }

    /// Asks this machine's peer if it is up, since the others may be cut off, or about to be removed.
    pub async fn ask(&self, request: AccessRequest) -> Result<AccessAnswer> {
        self.client.access(self.running_peer(), request).await.map_err(problem_of)
    }

    fn running_peer(&self) -> Option<&Name> {
        let members = self.client.members();
        self.own_name()
            .filter(|name| members.iter().any(|member| member.entry.name == **name && member.reachable))
    }

    /// The access list after this request. Fails if the cluster has none.
    pub async fn list_after(&self, request: AccessRequest) -> Result<AccessList> {
        list_of(self.ask(request).await?)
    }

    /// Like [`list_after`](Operator::list_after), but fails if this machine's peer is down.
    pub(crate) async fn list_of_own_peer(&self, request: AccessRequest) -> Result<AccessList> {
        list_of(self.client.access(self.own_name(), request).await.map_err(problem_of)?)
    }

    pub async fn list(&self) -> Result<AccessList> {
        self.list_after(AccessRequest::Show).await
    }

    /// Polls the access list until it satisfies `is_done`, or `limit` has passed. Returns the last one.
    pub(crate) async fn await_list(
        &self,
        limit: Duration,
        is_done: impl Fn(&AccessList) -> bool,
    ) -> Result<AccessList> {
        let began = self.now();
        loop {
            let list = self.list().await?;
            if is_done(&list) || self.now().since(began) > limit {
                return Ok(list);
            }
            self.sleep(POLL_EVERY).await;
        }
    }

    pub(crate) fn own_name(&self) -> Option<&Name> {
        self.own.as_ref().map(|(name, _)| name)
    }

    pub(crate) fn now(&self) -> Moment {
        self.client.platform().now()
    }

    pub(crate) async fn sleep(&self, span: Duration) {
        self.client.platform().sleep(span).await;
    }
}

/// Sends a request to the leader of ring changes. If the leader is not known yet, any node is asked first.
pub async fn ask_leader(
    client: &Client,
    leader: &mut Option<Name>,
    request: &RingRequest,
) -> Result<RingAnswer> {
    let answer = client.ring(leader.as_ref(), request.clone()).await;
    let answer = answer.inspect_err(|_| *leader = None).map_err(problem_of)?;
    let member = client.members().into_iter().find(|member| Some(member.entry.id) == answer.leader);
    let leads = member.map(|member| member.entry.name);
    if leads.is_none() || leads == *leader {
        return Ok(answer);
    }
    *leader = leads;
    client.ring(leader.as_ref(), request.clone()).await.map_err(problem_of)
}

fn list_of(answer: AccessAnswer) -> Result<AccessList> {
    match answer {
        AccessAnswer::List(list) => Ok(list),
        AccessAnswer::Convertible { .. } => Err(failed(NOT_ENABLED)),
        AccessAnswer::OwnCa => Err(failed(OWN_CA)),
    }
}

/// Whether the error is permanent, so that retrying is pointless.
pub(crate) fn is_refusal(problem: &Problem) -> bool {
    matches!(problem.code, Code::BadRequest | Code::Forbidden)
}

/// Whether the cluster has revoked the command's own key.
pub(crate) fn is_revoked(problem: &Problem) -> bool {
    problem.is(&Reason::KeyRevoked)
}

/// A node that the client no longer knows has left, and another one can answer.
pub(crate) fn problem_of(error: AskError) -> Problem {
    match error {
        AskError::Unavailable(problem) | AskError::Refused(problem) => problem,
        AskError::NoSuchNode(_) => Problem::new(Code::Unavailable, error.to_string()),
    }
}
