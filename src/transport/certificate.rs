//! Credentials: a certificate, its private key, and the CA that both sides trust.
//!
//! Credentials are loaded from three PEM files ([`Credentials::load`]) or issued by an
//! [`Authority`](super::authority::Authority). We validate them up front, so that errors can name the file
//! and the fix. Without this validation, a mistake would surface only as an unexplained handshake failure on
//! both sides.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use starling_core::access::{AccessList, KeyId, Snapshot};
use starling_core::id::ClusterId;
use thiserror::Error;

use super::access::{SharedAccess, admit, key_id};
use super::authority::Issued;
use super::authority::cluster_ca::is_cluster_ca;
use super::identity::{Identity, IdentityError, NODE_SERVER_NAME};
use super::pem::{self, Pem};
use super::scope::Scope;
use super::tls;
use super::trust::{Authorities, Untrusted};
use super::validity::{self, Lifetime};

/// A certificate and private key to present in TLS handshakes, and the CAs to trust.
///
/// Credentials are validated on construction: the key matches the certificate, and the certificate is signed
/// by a trusted CA, is currently valid, and names a Starling identity. A cluster of peers recognises the key
/// instead, so with its CA, the certificate's signature and dates do not matter.
pub struct Credentials {
    pub(super) authorities: Authorities,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    identity: Identity,
    scope: Scope,
    lifetime: Lifetime,
    pub(super) cluster: KnownCluster,
}

/// The cluster's name and id, if a client knows them before it connects. It refuses a node that differs in either.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownCluster {
    /// The name in the nodes' certificates.
    pub name: Option<String>,
    pub id: Option<ClusterId>,
}

/// The certificate chain with which the other side of a connection authenticated.
#[derive(Clone, Debug)]
pub struct PeerCertificate(pub Vec<CertificateDer<'static>>);

impl PeerCertificate {
    /// The keys that the certificate's holder may use, or `None` if it has no valid identity.
    #[must_use]
    pub fn scope(&self) -> Option<Scope> {
        Identity::with_scope(self.0.first()?).ok().map(|(_, scope)| scope)
    }

    /// The id of the certificate's public key.
    #[must_use]
    pub fn key_id(&self) -> Option<KeyId> {
        Some(key_id(&ParsedCertificate::try_from(self.0.first()?).ok()?.subject_public_key_info()))
    }
}

/// Credentials could not be loaded or are invalid.
#[derive(Debug, Error)]
pub enum CredentialsError {
    /// A file could not be read.
    #[error("{role} {} cannot be read: {source}", path.display())]
    Unreadable {
        /// Which of the three files.
        role: FileRole,
        /// The path that was tried.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The contents are not a usable certificate or key.
    #[error("{role} {origin} cannot be used: {problem}")]
    Unusable {
        /// Which of the three parts.
        role: FileRole,
        /// The file name, or a note that the text was given in memory.
        origin: String,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The private key does not match the certificate.
    #[error(
        "the private key {key} does not match the certificate {chain}: use the two files that were issued \
         together"
    )]
    KeyMismatch {
        /// The certificate file.
        chain: String,
        /// The key file.
        key: String,
    },
    /// The certificate does not verify against this CA.
    #[error("cannot verify the certificate {chain} against the CA {ca}: {problem}")]
    NotTrusted {
        /// The certificate file.
        chain: String,
        /// The CA file.
        ca: String,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The certificate has no valid Starling identity.
    #[error("cannot use the certificate {chain}: {source}")]
    Identity {
        /// The certificate file.
        chain: String,
        /// The reason why the identity is invalid.
        source: IdentityError,
    },
}

/// Which part of the credentials a message is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// The certificate of the CA that both sides trust (`--ca`).
    Authority,
    /// This side's certificate, with any intermediate certificates (`--cert`).
    Certificate,
    /// This side's private key (`--key`).
    Key,
}

impl fmt::Display for FileRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FileRole::Authority => "the CA certificate (--ca)",
            FileRole::Certificate => "the certificate (--cert)",
            FileRole::Key => "the private key (--key)",
        })
    }
}

const KEY_AS_FILE_NAME: &str = "command-line arguments are visible to all users of this machine, so save the \
     text in a file that only its owner can read, and pass that file's name";

/// A PEM text and its origin, for error messages.
struct Source {
    role: FileRole,
    origin: String,
    text: Vec<u8>,
}

impl Source {
    fn in_memory(role: FileRole, text: &str) -> Source {
        Source { role, origin: "given in memory".to_owned(), text: text.into() }
    }

    fn read(role: FileRole, path: &Path) -> Result<Source, CredentialsError> {
        if pem::holds_private_key(&path.to_string_lossy()) {
            return Err(CredentialsError::Unusable {
                role,
                origin: "given in place of a file name".to_owned(),
                problem: KEY_AS_FILE_NAME.to_owned(),
            });
        }
        let text = crate::small_file::read(path).map_err(|source| CredentialsError::Unreadable {
            role,
            path: path.to_owned(),
            source,
        })?;
        Ok(Source { role, origin: path.display().to_string(), text })
    }

    fn unusable(&self, problem: impl Into<String>) -> CredentialsError {
        CredentialsError::Unusable { role: self.role, origin: self.origin.clone(), problem: problem.into() }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
        Pem::read(&self.text).and_then(|pem| pem.certificates()).map_err(|problem| self.unusable(problem))
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, CredentialsError> {
        Pem::read(&self.text).and_then(|pem| pem.key()).map_err(|problem| self.unusable(problem))
    }
}

impl Credentials {
    /// Loads the CA certificate, the certificate (with its chain, if any) and the private key from PEM files.
    /// Logs a warning, but still succeeds, if other users can read the key.
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> Result<Credentials, CredentialsError> {
        let credentials = Credentials::check(
            &Source::read(FileRole::Authority, ca)?,
            &Source::read(FileRole::Certificate, certificate)?,
            &Source::read(FileRole::Key, key)?,
            false,
        )?;
        #[cfg(unix)]
        if super::key_file::is_exposed(key) {
            tracing::warn!(key = %key.display(), "other users can read the private key: chmod 600 it");
        }
        Ok(credentials)
    }

    /// Like [`load`](Credentials::load), but takes PEM strings.
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Credentials, CredentialsError> {
        let given = Source::in_memory;
        Credentials::check(
            &given(FileRole::Authority, ca),
            &given(FileRole::Certificate, certificate),
            &given(FileRole::Key, key),
            false,
        )
    }

    /// The credentials of a peer that has an access list, or can get one while it runs.
    #[doc(hidden)]
    pub fn of_peer(issued: Issued, list: Option<AccessList>) -> Result<Credentials, CredentialsError> {
        let (ca, certificate) = (
            Source::in_memory(FileRole::Authority, &issued.ca),
            Source::in_memory(FileRole::Certificate, &issued.chain),
        );
        let mut credentials = Credentials::check(
            &ca,
            &certificate,
            &Source::in_memory(FileRole::Key, &issued.key),
            list.is_some(),
        )?;
        let key = credentials.key_id().ok_or_else(|| certificate.unusable("it is malformed"))?;
        let certified = Credentials::certified_key(&issued)?;
        credentials.authorities.access = Some(SharedAccess::new(key, list, issued, certified));
        Ok(credentials)
    }

    pub(super) fn certified_key(issued: &Issued) -> Result<CertifiedKey, CredentialsError> {
        let (chain, key) = (
            Source::in_memory(FileRole::Certificate, &issued.chain),
            Source::in_memory(FileRole::Key, &issued.key),
        );
        CertifiedKey::from_der(chain.certificates()?, key.key()?, &tls::crypto_provider())
            .map_err(|error| key.unusable(error.to_string()))
    }

    /// Limits a client that starts with these credentials to one cluster, among all that share the CA.
    #[doc(hidden)]
    #[must_use]
    pub fn only_for(self, cluster: KnownCluster) -> Credentials {
        Credentials { cluster, ..self }
    }

    /// See [`only_for`](Credentials::only_for).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> &KnownCluster {
        &self.cluster
    }

    /// `None` unless these are the credentials [of a peer](Credentials::of_peer).
    #[doc(hidden)]
    #[must_use]
    pub fn access(&self) -> Option<&SharedAccess> {
        self.authorities.access.as_ref()
    }

    /// The current access list, if there is one.
    #[doc(hidden)]
    #[must_use]
    pub fn list(&self) -> Option<Arc<Snapshot>> {
        self.access()?.list()
    }

    /// Whether the CA belongs to a cluster that has an access list.
    #[doc(hidden)]
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.lifetime() == Lifetime::LISTED
    }

    /// Returns the keys that the certificate gives access to.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Returns the identity in the certificate.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The id of the certificate's key in an access list.
    #[doc(hidden)]
    #[must_use]
    pub fn key_id(&self) -> Option<KeyId> {
        PeerCertificate(self.chain.clone()).key_id()
    }

    /// Returns the validity period. Once it ends, new connections fail and nodes reject the client's
    /// requests.
    #[must_use]
    pub fn lifetime(&self) -> Lifetime {
        if self.authorities.has_list() { Lifetime::LISTED } else { self.lifetime }
    }

    /// Returns the identity in a peer's certificate. Returns `None` if the certificate does not currently
    /// verify against the trusted CAs, or if it belongs to a node of another cluster.
    #[must_use]
    pub fn identify(&self, peer: &PeerCertificate) -> Option<Identity> {
        self.holder(peer).map(|(identity, _)| identity)
    }

    /// Like [`identify`](Credentials::identify), but also returns the keys that the holder may use.
    #[doc(hidden)]
    #[must_use]
    pub fn holder(&self, peer: &PeerCertificate) -> Option<(Identity, Scope)> {
        if let Some(list) = self.list() {
            return admit(&list, peer).ok();
        }
        let (leaf, intermediates) = peer.0.split_first()?;
        self.authorities.check_dialler(leaf, intermediates, UnixTime::now()).ok()?;
        Identity::with_scope(leaf).ok().filter(|(peer, _)| !peer.is_node_of_other_cluster(&self.identity))
    }

    /// Verifies the certificate as a TLS server certificate, as a peer or client that dials this node would.
    /// Loading only verifies it as a TLS client certificate.
    pub fn verify_as_server(&self) -> Result<(), String> {
        let name = ServerName::try_from(NODE_SERVER_NAME).map_err(|error| error.to_string())?;
        self.authorities
            .verify_server_cert(&self.chain[0], &self.chain[1..], &name, &[], UnixTime::now())
            .map(drop)
            .map_err(|error| tls::explain_certificate_error(&error, "serverAuth"))
    }

    /// Returns how long a peer's certificate will keep verifying against the trusted CAs, or `None` if it
    /// does not verify now.
    #[must_use]
    pub fn lifetime_of(&self, peer: &PeerCertificate) -> Option<Lifetime> {
        self.identify(peer)?;
        if self.authorities.has_list() {
            return Some(Lifetime::LISTED);
        }
        let (leaf, intermediates) = peer.0.split_first()?;
        self.authorities.lifetime(leaf, intermediates, UnixTime::now()).ok()
    }

    /// Replaces the list of revoked clients. It maps an [identity's URI](Identity::uri) to a Unix time, and covers all of
    /// that client's certificates whose validity began at or before that time. Unlike a list of serial numbers, it needs
    /// no record of the certificates that were issued.
    #[doc(hidden)]
    pub fn revoke(&mut self, revoked: BTreeMap<String, i64>) {
        self.authorities.revoked = revoked;
    }

    /// Whether [this list](Credentials::revoke) covers the certificate.
    #[doc(hidden)]
    #[must_use]
    pub fn is_revoked_by(&self, revoked: &BTreeMap<String, i64>) -> bool {
        revoked.get(&self.identity.uri()).is_some_and(|until| self.lifetime.validity.begin <= *until)
    }

    /// Whether these credentials may reject a certificate that the `previous` ones accept.
    #[doc(hidden)]
    #[must_use]
    pub fn may_trust_less_than(&self, previous: &Credentials) -> bool {
        self.authorities.revoked != previous.authorities.revoked
            || !previous.authority_fingerprints().is_subset(&self.authority_fingerprints())
    }

    /// Returns the fingerprints of the trusted CAs.
    #[must_use]
    pub fn authority_fingerprints(&self) -> BTreeSet<String> {
        self.authorities.fingerprints()
    }

    /// Returns the name of the CA that issued the certificate.
    #[must_use]
    pub fn issuer(&self) -> String {
        let parsed = x509_parser::parse_x509_certificate(&self.chain[0]);
        parsed.map(|(_, parsed)| parsed.issuer().to_string()).unwrap_or_default()
    }

    fn check(
        ca: &Source,
        chain: &Source,
        key: &Source,
        has_list: bool,
    ) -> Result<Credentials, CredentialsError> {
        let (certificates, private_key) = (chain.certificates()?, key.key()?);
        let (identity, scope) = Identity::with_scope(&certificates[0])
            .map_err(|source| CredentialsError::Identity { chain: chain.origin.clone(), source })?;
        match CertifiedKey::from_der(certificates.clone(), private_key.clone_key(), &tls::crypto_provider()) {
            Ok(_) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                return Err(CredentialsError::KeyMismatch {
                    chain: chain.origin.clone(),
                    key: key.origin.clone(),
                });
            }
            Err(error) => return Err(key.unusable(format!("the key is invalid or unsupported ({error})"))),
        }

        let roots = ca.certificates()?;
        let authorities = Authorities::new(&roots).map_err(|error| ca.unusable(error))?;
        if has_list || roots.iter().any(is_cluster_ca) {
            let lifetime = Lifetime::LISTED;
            return Ok(Credentials {
                scope,
                authorities,
                chain: certificates,
                key: private_key,
                identity,
                lifetime,
                cluster: KnownCluster::default(),
            });
        }
        let not_trusted = |problem| CredentialsError::NotTrusted {
            chain: chain.origin.clone(),
            ca: ca.origin.clone(),
            problem,
        };
        let now = UnixTime::now();
        authorities.check_dialler(&certificates[0], &certificates[1..], now).map_err(|untrusted| {
            not_trusted(match untrusted {
                Untrusted::Certificate(error) => tls::explain_certificate_error(&error, "clientAuth"),
                Untrusted::Authority(error) => {
                    validity::explain(FileRole::Authority, &error).unwrap_or_else(|| error.to_string())
                }
            })
        })?;
        let lifetime =
            authorities.lifetime(&certificates[0], &certificates[1..], now).map_err(not_trusted)?;
        Ok(Credentials {
            scope,
            authorities,
            chain: certificates,
            key: private_key,
            identity,
            lifetime,
            cluster: KnownCluster::default(),
        })
    }
}

impl Clone for Credentials {
    fn clone(&self) -> Credentials {
        Credentials {
            scope: self.scope.clone(),
            authorities: self.authorities.clone(),
            chain: self.chain.clone(),
            key: self.key.clone_key(),
            identity: self.identity.clone(),
            lifetime: self.lifetime,
            cluster: self.cluster.clone(),
        }
    }
}

/// Shows the identity, never the key.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::super::authority::Authority;
    use super::super::identity::Role;
    use super::*;

    fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn saved_credentials_load_again() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let paths = authority.issue_node("c", "n1").unwrap().save(dir.path(), "n1").unwrap();
        let loaded = Credentials::load(&paths.ca, &paths.certificate, &paths.key).unwrap();
        assert_eq!(*loaded.identity(), Identity::node("c", "n1").unwrap());
        assert!(!format!("{loaded:?}").contains("PRIVATE"));
    }

    #[test]
    fn certificate_that_has_just_expired_does_not_inherit_the_lifetime_of_its_ca() {
        let issued = Authority::create("test").unwrap().issue_client("b", Role::Admin).unwrap();
        let Credentials { authorities, chain, lifetime, .. } = &issued.credentials().unwrap();
        let at = |seconds| authorities.lifetime(&chain[0], &chain[1..], validity::unix_time(seconds));
        assert!(!lifetime.ends_with_authority());
        assert_eq!(at(lifetime.validity.end), Ok(*lifetime));
        assert!(at(lifetime.validity.end + 1).is_err());
    }

    #[test]
    fn load_errors_name_the_file_and_the_problem() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let (a, b) =
            (authority.issue_node("c", "n1").unwrap(), authority.issue_client("b", Role::Admin).unwrap());
        let ca = write(dir.path(), "ca.pem", &a.ca);
        let cert = write(dir.path(), "n1.pem", &a.chain);
        let key = write(dir.path(), "n1.key", &a.key);
        let other_key = write(dir.path(), "b.key", &b.key);
        let other_ca = write(dir.path(), "other.pem", Authority::create("test").unwrap().certificate_pem());
        let empty = write(dir.path(), "empty.pem", "");
        let damaged = write(dir.path(), "damaged.pem", &a.chain.replace("M", "*"));
        let missing = dir.path().join("missing.pem");

        let assert_error = |ca: &Path, cert: &Path, key: &Path, words: &[&str]| {
            let message = Credentials::load(ca, cert, key).unwrap_err().to_string();
            for word in words {
                assert!(message.contains(word), "{message:?} should say {word:?}");
            }
        };
        assert!(Credentials::load(&ca, &cert, &key).is_ok());
        assert_error(&missing, &cert, &key, &["--ca", "missing.pem", "cannot be read"]);
        assert_error(&empty, &cert, &key, &["--ca", "empty.pem", "it is empty"]);
        assert_error(&ca, &damaged, &key, &["--cert", "damaged.pem", "corrupt"]);
        assert_error(&ca, &cert, &ca, &["--key", "ca.pem", "no private key"]);
        assert_error(&ca, &cert, &other_key, &["n1.pem", "b.key", "does not match"]);
        assert_error(&other_ca, &cert, &key, &["n1.pem", "other.pem", "untrusted CA"]);
        assert_error(&ca, &ca, &key, &["ca.pem", "no Starling identity"]);
    }

    #[test]
    fn expired_certificate_is_reported_as_expired() {
        let issued = Authority::create("test").unwrap().issuing_for_days(-1).issue_node("c", "n1").unwrap();
        let message = issued.credentials().unwrap_err().to_string();
        assert!(message.contains("expired"), "{message}");
    }
}
