//! The node's part in the lab's [client faults](starling_core::wire::client_fault).

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use async_io::{Async, Timer};
use starling_core::codec;
use starling_core::wire::client::{AnswerFrame, ClientFault, ClientFaultSource};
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

    /// The port to [`ask`] about this QUIC client's writes. The node's own gateways are exempt, because HTTP
    /// faults are injected between the gateway and its client.
    pub(super) fn port_for(&self, client: &Identity) -> Option<u16> {
        let source = self.source()?;
        (!client.is_node() && client.name() != source.exempt_client).then_some(source.port)
    }
}

/// Asks the lab which fault to inject into one write.
pub(super) async fn ask(port: u16) -> Option<ClientFault> {
    let exchange = async {
        let socket = Async::<UdpSocket>::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.get_ref().connect((Ipv4Addr::LOCALHOST, port))?;
        socket.send(&[0]).await?;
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
