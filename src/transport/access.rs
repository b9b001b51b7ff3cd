//! Authentication by [access list](starling_core::access).
//!
//! A peer that has a list ignores a certificate's issuer, dates, name and role. TLS then proves only that the other side
//! holds the certificate's key, and the [endpoint](crate::endpoint) looks that key up after the handshake. A refusal
//! therefore arrives encrypted, and nobody else can forge one.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use event_listener::{Event, EventListener};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use starling_core::access::{AccessList, Grant, KeyId, Kind, NotAdmitted, Rights, Snapshot};

use crate::authority::Issued;
use crate::certificate::{Credentials, CredentialsError, PeerCertificate};
use crate::{CloseCode, Identity, Role, Scope};

/// The id of a public key, given as a DER `SubjectPublicKeyInfo`.
pub(crate) fn key_id(public_key: &[u8]) -> KeyId {
    KeyId(blake3::hash(public_key).into())
}

/// A role and a scope as the list stores them.
#[must_use]
pub fn to_rights(role: Role, scope: &Scope, expires: Option<i64>) -> Rights {
    Rights { role: role.to_string(), prefixes: scope.is_limited().then(|| scope.to_string()), expires }
}

/// `None` if they are malformed, and then grant nothing.
#[must_use]
pub fn from_rights(rights: &Rights) -> Option<(Role, Scope)> {
    let scope = rights.prefixes.as_deref().map_or(Ok(Scope::default()), str::parse).ok()?;
    let role = rights.role.parse().ok().filter(|role| *role < Role::Admin || !scope.is_limited())?;
    Some((role, scope))
}

/// The holder of a certificate's key and the keys that it may use, or the code and reason for refusing it.
pub fn admit(
    list: &Snapshot,
    certificate: &PeerCertificate,
) -> Result<(Identity, Scope), (CloseCode, &'static str)> {
    let unknown = (
        CloseCode::FORBIDDEN,
        "the key is not in the cluster's access list; `starling invite` on a peer adds one",
    );
    match list.admit(certificate.key_id().ok_or(unknown)?) {
        Ok(Grant { name, kind: Kind::Peer { .. }, .. }) => {
            Ok((Identity::Node { cluster: list.list.cluster.clone(), name: name.clone() }, Scope::default()))
        }
        Ok(Grant { name, kind: Kind::Client(rights), .. }) => from_rights(rights)
            .map(|(role, scope)| (Identity::Client { role, name: name.clone() }, scope))
            .ok_or(unknown),
        Ok(_) | Err(NotAdmitted::Unknown) => Err(unknown),
        Err(NotAdmitted::Revoked) => Err((CloseCode::REVOKED, "the key has been revoked")),
    }
}

/// A peer's list and certificate. Both change while it runs, and all clones of its [`Credentials`] follow them.
#[derive(Clone)]
pub struct SharedAccess(Arc<Shared>);

struct Shared {
    key: KeyId,
    state: RwLock<State>,
    list_changed: Event,
}

struct State {
    /// `None` until the list is enabled. It never goes away again.
    list: Option<Arc<Snapshot>>,
    issued: Issued,
    certified: Arc<CertifiedKey>,
}

impl SharedAccess {
    pub(crate) fn new(
        key: KeyId,
        list: Option<AccessList>,
        issued: Issued,
        certified: CertifiedKey,
    ) -> SharedAccess {
        let state =
            RwLock::new(State { list: list.map(Snapshot::of), issued, certified: Arc::new(certified) });
        SharedAccess(Arc::new(Shared { key, state, list_changed: Event::new() }))
    }

    /// The id of the peer's own key.
    #[must_use]
    pub fn key(&self) -> KeyId {
        self.0.key
    }

    #[must_use]
    pub fn list(&self) -> Option<Arc<Snapshot>> {
        self.read().list.clone()
    }

    pub fn set_list(&self, snapshot: Arc<Snapshot>) {
        self.0.state.write().unwrap_or_else(PoisonError::into_inner).list = Some(snapshot);
        self.0.list_changed.notify(usize::MAX);
    }

    /// Completes at the next change of the list.
    #[must_use]
    pub fn list_changed(&self) -> EventListener {
        self.0.list_changed.listen()
    }

    /// The peer's key, its certificate, and that of its CA.
    #[must_use]
    pub fn issued(&self) -> Issued {
        self.read().issued.clone()
    }

    /// Presents another certificate for the same key in all later handshakes.
    pub fn set_issued(&self, issued: Issued) -> Result<(), CredentialsError> {
        let certified = Arc::new(Credentials::certified_key(&issued)?);
        let mut state = self.0.state.write().unwrap_or_else(PoisonError::into_inner);
        (state.issued, state.certified) = (issued, certified);
        Ok(())
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.state.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for SharedAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedAccess").field(&self.0.key).finish()
    }
}

impl ResolvesServerCert for SharedAccess {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.read().certified))
    }
}

impl ResolvesClientCert for SharedAccess {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.read().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
