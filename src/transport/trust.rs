//! Verifies certificates against the trusted CAs, including the CAs' own validity periods.
//!
//! webpki, which verifies certificates for rustls, reduces a CA to a name and a key and ignores the dates on
//! its certificate (RFC 5280, 6.1, excludes them from path validation). It would therefore trust an expired
//! CA for ever. [`Authorities`] trusts each CA only during its validity period. Nodes and clients use it both
//! when accepting and when dialling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use xxhash_rust::xxh3::xxh3_64;

use super::access::SharedAccess;
use super::certificate::FileRole;
use super::identity::Identity;
use super::tls::crypto_provider;
use super::validity::{Lifetime, Validity, seconds, unix_time};

/// The trusted CAs, each with its validity period.
#[derive(Clone, Debug)]
pub(super) struct Authorities {
    /// In the same order as `validities`.
    roots: Arc<RootCertStore>,
    validities: Vec<Validity>,
    subjects: Vec<DistinguishedName>,
    provider: Arc<CryptoProvider>,
    /// Whether diallers must present a certificate.
    pub(super) requires_certificate: bool,
    /// See [`Credentials::revoke`](super::Credentials::revoke).
    pub(super) revoked: BTreeMap<String, i64>,
    /// Only a peer has this. Once it has a list, that replaces the CAs.
    pub(super) access: Option<SharedAccess>,
}

/// Why a certificate is not trusted.
pub(super) enum Untrusted {
    /// The certificate itself is rejected.
    Certificate(Error),
    /// The CA that signed the certificate has expired or is not valid yet.
    Authority(CertificateError),
}

impl From<Untrusted> for Error {
    fn from(untrusted: Untrusted) -> Error {
        match untrusted {
            Untrusted::Certificate(error) => error,
            Untrusted::Authority(error) => Error::InvalidCertificate(error),
        }
    }
}

impl Authorities {
    /// Builds a verifier that trusts these CA certificates. The error says why one of them is unusable.
    pub(super) fn new(certificates: &[CertificateDer<'static>]) -> Result<Authorities, String> {
        let mut roots = RootCertStore::empty();
        let mut validities = Vec::new();
        for certificate in certificates {
            roots.add(certificate.clone()).map_err(|error| error.to_string())?;
            validities.push(Validity::of(certificate)?);
        }
        let subjects = roots.subjects();
        Ok(Authorities {
            roots: Arc::new(roots),
            validities,
            subjects,
            provider: crypto_provider(),
            requires_certificate: true,
            revoked: BTreeMap::new(),
            access: None,
        })
    }

    /// If so, the handshake accepts any certificate; see [`access`](super::access).
    pub(super) fn has_list(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.list().is_some())
    }

    /// How long a certificate stays trusted; an error if it is not trusted at `now`. Goes through the expiry
    /// dates of the certificate, its intermediates and the CAs in order, and picks the first date after which
    /// verification fails. Trusted CAs that did not sign the certificate have no effect on this.
    pub(super) fn lifetime(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Lifetime, String> {
        // The certificate may have expired since the caller verified it. Its date would then be skipped below,
        // and it would last as long as its CA.
        self.check_dialler(end_entity, intermediates, now).map_err(|error| Error::from(error).to_string())?;
        let own = Validity::of(end_entity)?;
        let mut ends: Vec<i64> = self.validities.iter().map(|validity| validity.end).collect();
        ends.push(own.end);
        for certificate in intermediates {
            ends.push(Validity::of(certificate)?.end);
        }
        ends.retain(|end| *end >= seconds(now));
        ends.sort_unstable();
        let is_trusted = |time: i64| self.check_dialler(end_entity, intermediates, unix_time(time)).is_ok();
        let end = ends.into_iter().find(|end| !is_trusted(end.saturating_add(1))).unwrap_or(own.end);

        // Find out what expires at `end`. If the certificate verifies against a CA that is still valid after
        // `end`, it is the certificate that expires. If not, it is the CA, and reissuing the certificate
        // would not help.
        let outlasting = Authorities {
            roots: self.subset(|at| self.validities[at].end > end),
            validities: self.validities.iter().filter(|validity| validity.end > end).copied().collect(),
            ..self.clone()
        };
        let ends_with = match outlasting.check_dialler(end_entity, intermediates, unix_time(end)) {
            Ok(_) => FileRole::Certificate,
            Err(_) => FileRole::Authority,
        };
        Ok(Lifetime { validity: Validity { begin: own.begin, end }, ends_with })
    }

    /// Short hashes of the public keys, which identify the CAs.
    pub(super) fn fingerprints(&self) -> BTreeSet<String> {
        let keys = self.roots.roots.iter().map(|root| &root.subject_public_key_info);
        keys.map(|key| format!("{:08x}", xxh3_64(key) as u32)).collect()
    }

    /// The CAs whose indices satisfy `is_chosen`.
    fn subset(&self, is_chosen: impl Fn(usize) -> bool) -> Arc<RootCertStore> {
        let roots = self.roots.roots.iter().enumerate().filter(|(at, _)| is_chosen(*at));
        Arc::new(RootCertStore { roots: roots.map(|(_, root)| root.clone()).collect() })
    }

    /// Verifies a dialler's certificate as a TLS client certificate. Both node and client certificates
    /// qualify.
    pub(super) fn check_dialler(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Untrusted> {
        if !self.revoked.is_empty()
            && let Ok(identity) = Identity::of_certificate(end_entity)
            && let Some(until) = self.revoked.get(&identity.uri())
            && !Validity::of(end_entity).is_ok_and(|validity| validity.begin > *until)
        {
            return Err(Untrusted::Certificate(CertificateError::Revoked.into()));
        }
        self.check(now, |roots| {
            WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&self.provider))
                .build()
                .map_err(|error| Error::General(error.to_string()))?
                .verify_client_cert(end_entity, intermediates, now)
        })
    }

    /// Verifies against the CAs that are valid at `now`. If verification fails only because a CA is outside
    /// its validity period, the error says so.
    fn check<T>(
        &self,
        now: UnixTime,
        verify: impl Fn(Arc<RootCertStore>) -> Result<T, Error>,
    ) -> Result<T, Untrusted> {
        let is_valid: Vec<bool> =
            self.validities.iter().map(|validity| validity.check(now).is_ok()).collect();
        if is_valid.iter().all(|valid| *valid) {
            return verify(Arc::clone(&self.roots)).map_err(Untrusted::Certificate);
        }
        let valid = self.subset(|at| is_valid[at]);
        let error = match valid.is_empty() {
            true => Error::InvalidCertificate(CertificateError::UnknownIssuer),
            false => match verify(valid) {
                Ok(verified) => return Ok(verified),
                Err(error) => error,
            },
        };
        for (at, validity) in self.validities.iter().enumerate() {
            if let Err(why) = validity.check(now)
                && verify(self.subset(|chosen| chosen == at)).is_ok()
            {
                return Err(Untrusted::Authority(why));
            }
        }
        Err(Untrusted::Certificate(error))
    }
}

impl ClientCertVerifier for Authorities {
    fn client_auth_mandatory(&self) -> bool {
        self.requires_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A hint would keep some clients from sending their self-signed certificates.
        if self.has_list() { &[] } else { &self.subjects }
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.has_list() {
            return Ok(ClientCertVerified::assertion());
        }
        Ok(self.check_dialler(end_entity, intermediates, now)?)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.has_list() {
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self.check(now, |roots| {
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&self.provider))
                .build()
                .map_err(|error| Error::General(error.to_string()))?
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        });
        Ok(verified?)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ClientCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ClientCertVerifier::supported_verify_schemes(self)
    }
}
