//! The node's part in the lab's [client faults](starling_core::wire::client_fault).

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_io::{Async, Timer};
use starling_core::causality::Step;
use starling_core::codec;
use starling_core::wire::client::{
    AnswerFrame, ClientFault, ClientFaultSource, FaultQuery, KeyRequest, RangeRequest, Request,
};
use starling_transport::identity::Identity;
use starling_transport::link::LinkSender;

/// How long a write waits for the lab's decision before it proceeds without a fault.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Where to ask for faults. A node outside a lab never initialises the lock, so it never takes it.
#[derive(Default)]
pub(super) struct ClientFaults(OnceLock<Mutex<Option<ClientFaultSource>>>);

impl ClientFaults {
    pub(super) fn set(&self, source: Option<ClientFaultSource>) {
        *self.0.get_or_init(Mutex::default).lock().unwrap_or_else(PoisonError::into_inner) = source;
    }

    pub(super) fn source(&self) -> Option<ClientFaultSource> {
        self.0.get()?.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The question to [`ask`] about a QUIC client's request, if any. The node's own gateways are exempt, because HTTP
/// faults are injected between the gateway and its client.
pub(super) fn query(source: &ClientFaultSource, client: &Identity, request: &Request) -> Option<FaultQuery> {
    let is_exempt = client.is_node() || client.name() == source.exempt_client;
    let step = match request {
        Request::Key(KeyRequest::Write(write)) => write.mutation.as_step(),
        Request::Range(RangeRequest::Insert(_)) => None,
        _ => return None,
    };
    match step {
        None => (!is_exempt).then_some(FaultQuery::Write),
        Some(Step::Lock { .. }) => None,
        Some(&Step::Commit { dot, .. }) => Some(FaultQuery::Commit { lock: dot, is_exempt }),
        Some(&Step::Release { dot, .. }) => Some(FaultQuery::Release { lock: dot }),
    }
}

/// Asks the lab which fault to inject into one write.
pub(super) async fn ask(port: u16, query: FaultQuery) -> Option<ClientFault> {
    let exchange = async {
        let socket = Async::<UdpSocket>::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.get_ref().connect((Ipv4Addr::LOCALHOST, port))?;
        socket.send(&codec::encode(&query)).await?;
        let mut reply = [0; 16];
        let length = socket.recv(&mut reply).await?;
        codec::decode(&reply[..length]).map_err(io::Error::other)
    };
    // Boxed, so that the future of every client connection does not grow.
    Box::pin(async_std::io::timeout(ASK_TIMEOUT, exchange)).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot ask the lab for a client fault; the write proceeds without one");
        None
    })
}

/// Sends a reply late, or not at all.
pub(super) fn reply(fault: ClientFault, link: &LinkSender, frame: AnswerFrame) {
    if let ClientFault::DelayReply { millis } = fault {
        let link = link.clone();
        async_std::task::spawn(async move {
            Timer::after(Duration::from_millis(millis.into())).await;
            // The client may have disconnected meanwhile.
            let _ = link.push(|out| codec::encode_into(&frame, out));
        });
    }
}
