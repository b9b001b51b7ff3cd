//! The side of an invitation that waits for the newcomer.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use async_std::channel::{Receiver, Sender, bounded};
use futures_lite::future;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{ConnectionError, EndpointConfig, Incoming, ServerConfig, TransportConfig};
use rcgen::{CertificateSigningRequestParams, PublicKeyData};
use starling_core::access::KeyId;
use starling_core::codec;
use subtle::ConstantTimeEq;

use super::{
    ADDRESSES_MAX, ALPN, Application, Invitation, REQUEST_BYTES_MAX, Reply, Request, SAVED, TIMEOUT, Welcome,
    encode, truncated_hash,
};
use crate::access::key_id;
use crate::admission::Admission;
use crate::latch::Latch;
use crate::runtime::{AsyncStd, within};
use crate::{BindError, socket, tls};

/// At this many open connections, a new one displaces the oldest of the address that has the most.
const CONNECTIONS_MAX: usize = 64;

/// Serves one invitation until it is dropped.
pub struct Inviter {
    endpoint: quinn::Endpoint,
    invitation: Invitation,
    applicants: Receiver<Applicant>,
    /// Binds the invitation to the key in it.
    welcome: Option<Welcome>,
    saved: Latch,
}

/// A newcomer that knows the secret, and waits for a reply.
#[derive(Debug)]
pub struct Applicant {
    /// The address that its request came from.
    pub host: IpAddr,
    pub application: Application,
    pub key: KeyId,
    reply: Sender<Reply>,
}

impl Inviter {
    /// Makes an invitation that names these hosts, and listens on `port`. If all hosts are loopback addresses, it
    /// listens only on the first.
    pub fn bind(mut hosts: Vec<IpAddr>, port: u16) -> Result<Inviter, BindError> {
        hosts.truncate(ADDRESSES_MAX);
        let listen = SocketAddr::new(
            match hosts.first() {
                Some(first) if hosts.iter().all(IpAddr::is_loopback) => *first,
                _ if hosts.iter().any(IpAddr::is_ipv6) => Ipv6Addr::UNSPECIFIED.into(),
                _ => Ipv4Addr::UNSPECIFIED.into(),
            },
            port,
        );
        let io_error = |source| BindError::from_io(listen, source);
        let (config, fingerprint) = server_config().map_err(|error| BindError::Tls(error.to_string()))?;
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(|error| BindError::Tls(error.to_string()))?;
        let socket = socket::open(listen).map_err(io_error)?;
        let endpoint =
            quinn::Endpoint::new(EndpointConfig::default(), Some(config), socket, Arc::new(AsyncStd))
                .map_err(io_error)?;
        let port = endpoint.local_addr().map_err(io_error)?.port();
        let (queue, applicants) = bounded(1);
        let saved = Latch::default();
        async_std::task::spawn(accept(endpoint.clone(), secret, queue, saved.clone()));
        let invitation = Invitation { secret, fingerprint, port, hosts };
        Ok(Inviter { endpoint, invitation, applicants, welcome: None, saved })
    }

    #[must_use]
    pub fn invitation(&self) -> &Invitation {
        &self.invitation
    }

    /// Waits for a newcomer that knows the secret. Others are refused without any effect on the invitation.
    pub async fn next(&self) -> Applicant {
        match self.applicants.recv().await {
            Ok(applicant) => applicant,
            Err(_) => future::pending().await,
        }
    }

    /// Replies to an applicant, and returns the name that it got or the reason for its refusal. `decide` is called only
    /// while the invitation is unused. A refusal leaves it unused.
    pub fn answer(
        &mut self,
        applicant: &Applicant,
        decide: impl FnOnce() -> Reply,
    ) -> Result<String, String> {
        let accepts = |name| applicant.application.name.as_ref().is_none_or(|wanted| wanted == name);
        let reply = match &self.welcome {
            None => decide(),
            Some(welcome) if welcome.grant.id == applicant.key && accepts(&welcome.grant.name) => {
                Ok(welcome.clone())
            }
            Some(Welcome { grant, .. }) => Err(format!(
                "{} has already used this invitation; run `starling invite` for another one",
                grant.name
            )),
        };
        let _ = applicant.reply.try_send(reply.clone());
        Ok(self.welcome.insert(reply?).grant.name.clone())
    }

    /// Whether the newcomer has said that it has stored its welcome.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        self.saved.is_set()
    }
}

impl Drop for Inviter {
    fn drop(&mut self) {
        self.endpoint.close(0_u32.into(), b"the invitation has ended");
    }
}

/// Generates the invitation's key, and returns its fingerprint too.
fn server_config() -> Result<(ServerConfig, super::Fingerprint), Box<dyn std::error::Error>> {
    let rcgen::CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed([])?;
    let fingerprint = truncated_hash(&signing_key.subject_public_key_info());
    let mut tls = rustls::ServerConfig::builder_with_provider(tls::crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![cert.into()], signing_key.into())?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(1_u32.into())
        .max_concurrent_uni_streams(0_u32.into())
        .receive_window((REQUEST_BYTES_MAX as u32).into())
        .datagram_receive_buffer_size(None);
    let mut config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    config.transport_config(Arc::new(transport));
    Ok((config, fingerprint))
}

/// Serves each connection in its own task, so that a stranger who stalls cannot keep the newcomer out.
async fn accept(endpoint: quinn::Endpoint, secret: [u8; 16], queue: Sender<Applicant>, saved: Latch) {
    let connections = Admission::default();
    while let Some(incoming) = endpoint.accept().await {
        let Some(slot) = connections.admit(incoming.remote_address().ip(), CONNECTIONS_MAX, usize::MAX)
        else {
            continue;
        };
        let serving = within(3 * TIMEOUT, serve(incoming, secret, queue.clone(), saved.clone()));
        async_std::task::spawn(async move { future::or(async { _ = serving.await }, slot.evicted()).await });
    }
}

async fn serve(incoming: Incoming, secret: [u8; 16], queue: Sender<Applicant>, saved: Latch) -> Option<()> {
    let connection = incoming.await.ok()?;
    let (mut sender, mut receiver) = connection.accept_bi().await.ok()?;
    let request: Request = codec::decode_named(&receiver.read_to_end(REQUEST_BYTES_MAX).await.ok()?).ok()?;
    let reply = if bool::from(request.secret.ct_eq(&secret)) {
        let key = CertificateSigningRequestParams::from_der(&request.signing_request.into()).ok()?.public_key;
        let key = key_id(&key.subject_public_key_info());
        let (host, (reply, replied)) = (connection.remote_address().ip().to_canonical(), bounded(1));
        queue.send(Applicant { host, application: request.application, key, reply }).await.ok()?;
        replied.recv().await.ok()?
    } else {
        Err("the invitation's secret is wrong".to_owned())
    };
    sender.write_all(&encode(&reply)).await.ok()?;
    sender.finish().ok()?;
    // Closing first could discard the reply.
    let closed = connection.closed().await;
    if reply.is_ok()
        && matches!(closed, ConnectionError::ApplicationClosed(close) if close.error_code == SAVED.into())
    {
        saved.set();
    }
    Some(())
}
