//! The side of an invitation that wants its key listed.

use std::error::Error;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, EndpointConfig};
use rcgen::{CertificateParams, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, PeerIncompatible, SignatureScheme};
use starling_core::codec;
use starling_core::stagger::{NEXT_ADDRESS_AFTER, first_success};
use thiserror::Error;

use super::{
    ALPN, Application, Fingerprint, Invitation, REPLY_BYTES_MAX, Reply, Request, SAVED, TIMEOUT, Welcome,
    encode, truncated_hash,
};
use crate::address::{any_port_for, explain_missing_route};
use crate::error::{OTHER_RELEASE, is_other_protocol};
use crate::identity::NODE_SERVER_NAME;
use crate::runtime::{AsyncStd, within};
use crate::tls;

/// Why a newcomer got no welcome.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The secret was not sent. Holds the problem with each address.
    #[error(
        "cannot reach the inviter: {}. An invitation expires when its `starling invite` exits, also after a \
         newcomer has used it. If that command is still waiting, allow UDP to its port, or give it --advertise",
        .0.join("; ")
    )]
    Unreachable(Vec<String>),
    #[error("the inviter refused: {0}")]
    Refused(String),
    #[error("the private key is corrupt")]
    BadKey,
    /// The inviter may have bound the invitation to this key.
    #[error("the exchange with the inviter was interrupted ({0}); run the same command again to resume")]
    Interrupted(String),
}

/// A connection to an inviter that has proved that it has the invitation's key.
pub struct InviterConnection {
    endpoint: quinn::Endpoint,
    connection: quinn::Connection,
    secret: [u8; 16],
}

impl Invitation {
    /// Dials the inviter's addresses in order, with staggered starts.
    pub async fn connect(&self) -> Result<InviterConnection, JoinError> {
        let attempts = self.addresses().map(|address| async move {
            dial(address, self.fingerprint).await.map_err(|problem| format!("{address}: {problem}"))
        });
        let dialled = first_success(attempts, || async_io::Timer::after(NEXT_ADDRESS_AFTER)).await;
        let (endpoint, connection) = dialled.map_err(JoinError::Unreachable)?;
        Ok(InviterConnection { endpoint, connection, secret: self.secret })
    }
}

impl InviterConnection {
    /// Sends the secret and the public half of `key`. Save the key first: the invitation then works for no other.
    pub async fn apply(&self, key: &str, application: Application) -> Result<Welcome, JoinError> {
        let key = KeyPair::from_pem(key).map_err(|_| JoinError::BadKey)?;
        match within(2 * TIMEOUT, self.exchange(&key, application)).await {
            Some(Ok(reply)) => reply.map_err(JoinError::Refused),
            Some(Err(error)) => Err(JoinError::Interrupted(error.to_string())),
            None => Err(JoinError::Interrupted("no reply".to_owned())),
        }
    }

    /// Tells the inviter that the welcome is stored.
    pub async fn confirm(self) {
        self.connection.close(SAVED.into(), b"");
        within(TIMEOUT, self.endpoint.wait_idle()).await;
    }

    async fn exchange(&self, key: &KeyPair, application: Application) -> Result<Reply, Box<dyn Error>> {
        let signing_request = CertificateParams::default().serialize_request(key)?.der().to_vec();
        let (mut sender, mut receiver) = self.connection.open_bi().await?;
        sender.write_all(&encode(&Request { secret: self.secret, signing_request, application })).await?;
        sender.finish()?;
        Ok(codec::decode_named(&receiver.read_to_end(REPLY_BYTES_MAX).await?)?)
    }
}

async fn dial(
    address: SocketAddr,
    fingerprint: Fingerprint,
) -> Result<(quinn::Endpoint, quinn::Connection), Box<dyn Error>> {
    let provider = tls::crypto_provider();
    let verifier = PinnedKey { fingerprint, algorithms: provider.signature_verification_algorithms };
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    let local = any_port_for(address);
    let endpoint =
        quinn::Endpoint::new(EndpointConfig::default(), None, UdpSocket::bind(local)?, Arc::new(AsyncStd))?;
    match within(TIMEOUT, endpoint.connect_with(config, address, NODE_SERVER_NAME)?).await {
        Some(Err(error)) if is_other_protocol(&error) => Err(OTHER_RELEASE.into()),
        Some(Err(ConnectionError::TransportError(_))) => {
            Err("its key does not match this invitation, so the secret was not sent".into())
        }
        Some(connection) => Ok((endpoint, connection?)),
        None if address.ip().is_loopback() => {
            Err("no response (a loopback address works only on the inviter's machine)".into())
        }
        None => Err(explain_missing_route(local, address).unwrap_or_else(|| "no response".to_owned()).into()),
    }
}

/// Accepts only the server whose key has this fingerprint, whatever else its certificate says.
#[derive(Debug)]
struct PinnedKey {
    fingerprint: Fingerprint,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
        if truncated_hash(&key) != self.fingerprint {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls13RequiredForQuic.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
