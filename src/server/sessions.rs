//! Serves client connections: decodes requests, checks the client's role and scope, and passes the requests
//! to the node.

use std::sync::{Arc, Weak};

use async_std::channel::Sender;
use starling_core::causality::Step;
use starling_core::codec;
use starling_core::wire::access::AccessRequest;
use starling_core::wire::client::{
    AdminAnswer, AdminRequest, Answer, AnswerFrame, ClientFault, ClientFaultSource, ClientFrame, Code,
    Direction, KeyRequest, NodeRequest, Problem, RangeRequest, Request, ServerRequest,
};
use starling_core::wire::direct_read::Skipped;
use starling_core::wire::transaction::HeldKeys;
use starling_protocol::input::Input;
use starling_transport::endpoint::Endpoint;
use starling_transport::faults::Faults;
use starling_transport::identity::{Identity, Role};
use starling_transport::link::{CloseCode, Link, LinkSender};
use starling_transport::meter::Meter;
use starling_transport::scope::Scope;
use starling_transport::validity::Lifetime;

use super::client_faults::{self, ClientFaults};
use super::driver::Driver;
use super::{access, relay};

const EXPIRED: &str = "the client certificate or its CA has expired, or it was revoked: issue a new certificate with `starling cert client`";

const KILLED: &str = "the lab has killed this transaction's client";

/// Handles admin requests, which concern the process rather than the protocol.
#[derive(Clone)]
pub(super) struct AdminHandler {
    /// Fault injection for the node's socket; `None` if the node was started without `--faults`.
    pub(super) faults: Option<Arc<Faults>>,
    /// Asks the process to stop.
    pub(super) stop: Sender<()>,
}

/// When a session's certificate expires. TLS checks validity only during the handshake.
enum CertificateExpiry {
    /// The session of the node's own HTTP gateway. Like the links between nodes, it stays valid after the
    /// node's certificate expires.
    Never,
    /// `None` once the certificate is no longer trusted.
    At(Option<Lifetime>),
}

impl CertificateExpiry {
    fn of(link: &LinkSender, identity: &Identity, endpoint: &Endpoint) -> CertificateExpiry {
        if identity == endpoint.identity() {
            return CertificateExpiry::Never;
        }
        CertificateExpiry::At(link.peer_lifetime(&endpoint.credentials()))
    }

    fn has_passed(&mut self, link: &LinkSender, endpoint: &Endpoint) -> bool {
        let CertificateExpiry::At(lifetime) = self else { return false };
        if lifetime.is_none_or(|lifetime| lifetime.time_left().is_zero()) {
            // The CA certificate may have been renewed since the session began.
            *lifetime = link.peer_lifetime(&endpoint.credentials());
        }
        lifetime.is_none()
    }
}

/// Serves one client until its connection ends.
pub(super) async fn serve(driver: Weak<Driver>, link: Link, admin: AdminHandler) {
    let identity = link.identity().clone();
    let role = identity.role();
    let (sender, mut receiver) = (link.sender, link.receiver);
    let (Some(strong), Some(certificate)) = (driver.upgrade(), sender.peer_certificate()) else { return };
    let scope = match strong.peers().endpoint().credentials().list() {
        Some(list) => starling_transport::access::admit(&list, &certificate)
            .ok()
            .filter(|(listed, _)| *listed == identity)
            .map(|(_, scope)| scope),
        None => certificate.scope(),
    };
    let Some(scope) = scope else { return sender.close(CloseCode::DONE, "the access list has changed") };
    let kind = if identity.is_node() { "node " } else { "" };
    let meter = Meter::named(format!("{kind}{}@{}", identity.name(), sender.remote_address().ip()));
    let session = strong.open_session(sender.clone(), Arc::clone(&meter), scope.clone());
    // From here on, a change of the list closes the session. This covers one that came just before.
    strong.access().into_iter().for_each(|access| _ = access.close_unless_listed(&sender));
    let mut expiry = CertificateExpiry::of(&sender, &identity, strong.peers().endpoint());
    drop(strong);
    let mut frames = Vec::new();
    let mut inputs = Vec::new();
    while receiver.next_batch(&mut frames).await.is_ok() {
        let Some(driver) = driver.upgrade() else { break };
        let has_expired = expiry.has_passed(&sender, driver.peers().endpoint());
        let fault_source = driver.client_faults().source();
        for frame in frames.drain(..) {
            let Ok(ClientFrame { id, deadline_ms, mut request }) = codec::sharing(&frame, codec::decode)
            else {
                sender.close(CloseCode::VIOLATION, "malformed request frame");
                break;
            };
            if let Request::Node(NodeRequest::DirectRead(read)) = &mut request {
                // The other keys may be of other callers. The client asks a coordinator next, which gives the reason.
                read.skip(Skipped::Declined, |key| !scope.contains(key));
            }
            let reply = match (required_role(&request), request) {
                // Refuse rather than disconnect, so that the client learns the reason and knows that its
                // writes were not applied.
                _ if has_expired => Answer::Refused(Problem::new(Code::Forbidden, EXPIRED)),
                (required_role, _) if role < required_role => {
                    let message = format!(
                        "this request requires the {required_role} role, but the certificate's role is \
                         {role}"
                    );
                    Answer::Refused(Problem::new(Code::Forbidden, message))
                }
                (_, request) if !is_in_scope(&request, &scope) => Answer::Refused(scope.refusal()),
                (_, Request::Server(request)) => match request {
                    ServerRequest::Admin(request) => admin.handle(request),
                    ServerRequest::SetClientFaults(source) => {
                        admin.set_client_faults(source, driver.client_faults())
                    }
                    ServerRequest::Activity(request) => {
                        Answer::Activity(Box::new(driver.activity(request, role == Role::Admin).await))
                    }
                    ServerRequest::Access(request) => access::handle(&driver, &sender, *request).await,
                    ServerRequest::Relay(relay) => {
                        let (answered, sender) = (relay::ask(&driver, relay), sender.clone());
                        async_std::task::spawn(async move { answer(&sender, id, answered.await) });
                        continue;
                    }
                    ServerRequest::Releases => Answer::Releases(driver.releases()),
                    ServerRequest::Settings => Answer::Settings(driver.settings()),
                },
                (_, request) => {
                    if let Some(source) = &fault_source
                        && let Some(query) = client_faults::query(source, &identity, &request)
                    {
                        match client_faults::ask(source.port, query).await {
                            Some(ClientFault::LoseRequest) => continue,
                            Some(ClientFault::KillTransaction { .. }) => {
                                answer(&sender, id, Answer::Refused(Problem::new(Code::Unavailable, KILLED)));
                                continue;
                            }
                            Some(fault) => driver.inject_into_reply(session, id, fault),
                            None => {}
                        }
                    }
                    inputs.push(Input::Client { session, id, deadline_ms, request });
                    continue;
                }
            };
            if reply.is_refusal() {
                meter.count(0, true);
            }
            answer(&sender, id, reply);
        }
        driver.handle(inputs.drain(..));
    }
    if let Some(driver) = driver.upgrade() {
        driver.close_session(session);
    }
}

fn answer(sender: &LinkSender, id: u64, answer: Answer) {
    let _ = sender.push(|out| codec::encode_into(&AnswerFrame { id, answer }, out));
}

/// The lowest role that may send this request.
fn required_role(request: &Request) -> Role {
    match request {
        Request::Key(KeyRequest::Write(_)) | Request::Range(RangeRequest::Insert(_)) => Role::Writer,
        Request::Key(KeyRequest::Read(_) | KeyRequest::Explain { .. })
        | Request::Range(
            RangeRequest::ListKeys(_)
            | RangeRequest::ListAvailable(_)
            | RangeRequest::PollChanges(_)
            | RangeRequest::PollDecisions(_),
        ) => Role::Reader,
        Request::Node(request) => match request {
            NodeRequest::Ring(request) if request.is_question() => Role::Reader,
            NodeRequest::Ring(_) => Role::Admin,
            NodeRequest::Topology
            | NodeRequest::Status
            | NodeRequest::ReadLocal(_)
            | NodeRequest::Hold(_)
            | NodeRequest::DirectRead(_) => Role::Reader,
        },
        Request::Server(request) => match request {
            ServerRequest::Releases | ServerRequest::Activity(_) | ServerRequest::Settings => Role::Reader,
            ServerRequest::Access(request) if **request == AccessRequest::Show => Role::Reader,
            ServerRequest::Relay(relay) => required_role(&relay.question.clone().into()),
            ServerRequest::Access(_) | ServerRequest::Admin(_) | ServerRequest::SetClientFaults(_) => {
                Role::Admin
            }
        },
    }
}

/// Whether the request concerns only keys in the scope.
fn is_in_scope(request: &Request, scope: &Scope) -> bool {
    match request {
        Request::Key(request) => {
            let step = request.as_write().and_then(|write| write.mutation.as_step());
            let mut others = step.into_iter().flat_map(Step::other_locks);
            scope.contains(request.key()) && others.all(|lock| scope.contains(&lock.key))
        }
        Request::Range(request) => match request {
            RangeRequest::Insert(insert) => insert.entries.iter().all(|(key, _)| scope.contains(key)),
            RangeRequest::PollChanges(poll) => scope.contains(&poll.prefix),
            RangeRequest::PollDecisions(poll) => scope.contains(&poll.prefix),
            RangeRequest::ListKeys(list) | RangeRequest::ListAvailable(list) => {
                scope.contains_range(&list.range)
            }
        },
        Request::Node(request) => match request {
            NodeRequest::DirectRead(read) => {
                read.keys.iter().all(|asked| asked.skipped.is_some() || scope.contains(&asked.key))
            }
            NodeRequest::Hold(hold) => match &hold.keys {
                HeldKeys::Keys(keys) => keys.iter().all(|key| scope.contains(key)),
                HeldKeys::Range(range) => scope.contains_range(range),
            },
            NodeRequest::ReadLocal(read) => scope.contains(&read.key),
            NodeRequest::Topology | NodeRequest::Status | NodeRequest::Ring(_) => true,
        },
        Request::Server(_) => true,
    }
}

fn faults_disabled() -> Answer {
    let message = "fault injection is disabled: the node was started without --faults";
    Answer::Refused(Problem::new(Code::BadRequest, message))
}

impl AdminHandler {
    fn set_client_faults(&self, source: Option<ClientFaultSource>, client_faults: &ClientFaults) -> Answer {
        if self.faults.is_none() {
            return faults_disabled();
        }
        client_faults.set(source);
        Answer::Admin(AdminAnswer::Done)
    }

    fn handle(&self, request: AdminRequest) -> Answer {
        match (request, &self.faults) {
            (AdminRequest::Stop, _) => {
                let _ = self.stop.try_send(());
                Answer::Admin(AdminAnswer::Done)
            }
            (_, None) => faults_disabled(),
            (AdminRequest::SetFault { peer, outbound, inbound }, Some(faults)) => {
                let set = faults
                    .set(peer, Direction::Outbound, outbound)
                    .and_then(|()| faults.set(peer, Direction::Inbound, inbound));
                match set {
                    Ok(()) => Answer::Admin(AdminAnswer::Done),
                    Err(error) => Answer::Refused(Problem::new(Code::BadRequest, error.to_string())),
                }
            }
            (AdminRequest::ClearFaults, Some(faults)) => {
                faults.clear_all();
                Answer::Admin(AdminAnswer::Done)
            }
            (AdminRequest::ListFaults, Some(faults)) => Answer::Admin(AdminAnswer::Faults(faults.list())),
        }
    }
}
