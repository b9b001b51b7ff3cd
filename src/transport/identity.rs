//! Identities: the node or client that a certificate was issued to.
//!
//! The identity is stored as a URI in the subject alternative names (RFC 5280, 4.2.1.6):
//!
//! ```text
//! starling://node/<cluster>/<name>           a node of that cluster
//! starling://client/<role>/<name>            a client that may read, write or administer
//! starling://client/<role>/<name>/<scope>    a reader or writer that is limited to some key prefixes
//! ```
//!
//! The [`Scope`] is part of the URI so that releases that cannot enforce it reject the certificate. They
//! would ignore an X.509 extension.

use std::fmt;
use std::str::FromStr;

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::scope::Scope;

/// The DNS name that every node certificate carries in addition to its identity. Diallers use it as the TLS
/// server name. Nodes are reached by address and identified by the URI, so checking a real host name would
/// prove nothing.
pub const NODE_SERVER_NAME: &str = "node.starling.internal";

/// The maximum length of a cluster, node or client name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;

const SCHEME: &str = "starling://";

/// A client's permissions. Each role includes those of the roles before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May read and explain keys, and inspect the cluster.
    Reader,
    /// May also write keys.
    Writer,
    /// May also inject faults and change the cluster.
    Admin,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Reader => "reader",
            Role::Writer => "writer",
            Role::Admin => "admin",
        })
    }
}

impl FromStr for Role {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Role, IdentityError> {
        match text {
            "reader" => Ok(Role::Reader),
            "writer" => Ok(Role::Writer),
            "admin" => Ok(Role::Admin),
            _ => Err(IdentityError::UnknownRole { role: text.to_owned() }),
        }
    }
}

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Identity {
    /// A node. Only nodes may speak the peer protocol.
    Node {
        /// The name of the node's cluster.
        cluster: String,
        /// The node's name, unique within the cluster.
        name: String,
    },
    /// An application or a person that uses a cluster.
    Client {
        /// The client's permissions.
        role: Role,
        /// The client's name, used in logs.
        name: String,
    },
}

/// A certificate, name or role does not form a valid identity.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum IdentityError {
    /// A name is invalid. The rules are strict because names appear unescaped in URIs and file names.
    #[error(
        "{name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or \
         underscores, starting with a letter or digit"
    )]
    BadName {
        /// The rejected name.
        name: String,
    },
    /// The role is not `reader`, `writer` or `admin`.
    #[error("{role:?} is not a role: use reader, writer or admin")]
    UnknownRole {
        /// The rejected role.
        role: String,
    },
    /// The bytes are not an X.509 certificate.
    #[error("the certificate cannot be parsed: {problem}")]
    NotACertificate {
        /// The parser's error message.
        problem: String,
    },
    /// The certificate contains no Starling identity.
    #[error(
        "the certificate has no Starling identity (a {SCHEME} URI among its subject alternative names); \
         issue one with `starling cert node` or `starling cert client`"
    )]
    Missing,
    /// The certificate contains more than one identity, which would let its holder choose between them.
    #[error("the certificate has more than one Starling identity")]
    Ambiguous,
    /// The URI has the right scheme, but is malformed.
    #[error(
        "{uri:?} is not a valid identity: expected {SCHEME}node/CLUSTER/NAME or {SCHEME}client/ROLE/NAME; \
         a reader or writer may add /PREFIX, with any slash in the prefix written as %2F"
    )]
    Malformed {
        /// The URI in the certificate.
        uri: String,
    },
}

impl Identity {
    /// Creates a node identity. Fails if either name is invalid.
    pub fn node(cluster: &str, name: &str) -> Result<Identity, IdentityError> {
        Ok(Identity::Node { cluster: checked(cluster)?, name: checked(name)? })
    }

    /// Creates a client identity. Fails if the name is invalid.
    pub fn client(role: Role, name: &str) -> Result<Identity, IdentityError> {
        Ok(Identity::Client { role, name: checked(name)? })
    }

    /// Returns the URI that represents this identity in a certificate.
    #[must_use]
    pub fn uri(&self) -> String {
        match self {
            Identity::Node { cluster, name } => format!("{SCHEME}node/{cluster}/{name}"),
            Identity::Client { role, name } => format!("{SCHEME}client/{role}/{name}"),
        }
    }

    /// Extracts the identity from a certificate. Does not verify the certificate; TLS does that.
    pub fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Identity, IdentityError> {
        Identity::with_scope(certificate).map(|(identity, _)| identity)
    }

    /// Like [`of_certificate`](Identity::of_certificate), but also returns the keys that the holder may use.
    pub(super) fn with_scope(certificate: &CertificateDer<'_>) -> Result<(Identity, Scope), IdentityError> {
        let not_a_certificate = |problem: String| IdentityError::NotACertificate { problem };
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|error| not_a_certificate(error.to_string()))?;
        let names =
            parsed.subject_alternative_name().map_err(|error| not_a_certificate(error.to_string()))?;
        let mut found = None;
        for name in names.iter().flat_map(|extension| &extension.value.general_names) {
            if let GeneralName::URI(uri) = name
                && uri.starts_with(SCHEME)
                && found.replace(parse_scoped(uri)?).is_some()
            {
                return Err(IdentityError::Ambiguous);
            }
        }
        found.ok_or(IdentityError::Missing)
    }

    /// Returns the node's or client's name, without the cluster or role.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Identity::Node { name, .. } | Identity::Client { name, .. } => name,
        }
    }

    /// Returns the holder's role as a client. A node counts as an admin, since it can read and change all
    /// data as a peer anyway. That is true only within its own cluster, so check
    /// [`is_node_of_other_cluster`](Identity::is_node_of_other_cluster) first.
    #[must_use]
    pub fn role(&self) -> Role {
        match self {
            Identity::Client { role, .. } => *role,
            Identity::Node { .. } => Role::Admin,
        }
    }

    /// Returns whether this is a node identity.
    #[must_use]
    pub fn is_node(&self) -> bool {
        matches!(self, Identity::Node { .. })
    }

    /// Returns whether `self` and `local` are nodes of different clusters. A node of another cluster gets no
    /// access, even if both certificates come from the same CA.
    #[must_use]
    pub fn is_node_of_other_cluster(&self, local: &Identity) -> bool {
        matches!((self, local), (Identity::Node { cluster, .. }, Identity::Node { cluster: own, .. }) if cluster != own)
    }
}

impl FromStr for Identity {
    type Err = IdentityError;

    fn from_str(uri: &str) -> Result<Identity, IdentityError> {
        let malformed = || IdentityError::Malformed { uri: uri.to_owned() };
        let mut parts = uri.strip_prefix(SCHEME).ok_or_else(malformed)?.split('/');
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some("node"), Some(cluster), Some(name), None) => Identity::node(cluster, name),
            (Some("client"), Some(role), Some(name), None) => Identity::client(role.parse()?, name),
            _ => Err(malformed()),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Identity::Node { cluster, name } => write!(f, "node {name} of cluster {cluster}"),
            Identity::Client { role, name } => write!(f, "client {name} ({role})"),
        }
    }
}

/// Parses an identity URI that may end in a scope. Nodes and admins control the cluster, so a scope could not
/// confine them.
pub(super) fn parse_scoped(uri: &str) -> Result<(Identity, Scope), IdentityError> {
    // The scheme has two slashes, and the identity two more.
    let Some((end, _)) = uri.match_indices('/').nth(4) else { return Ok((uri.parse()?, Scope::default())) };
    match (uri[..end].parse::<Identity>(), uri[end + 1..].parse()) {
        (Ok(identity), Ok(scope)) if identity.role() < Role::Admin => Ok((identity, scope)),
        _ => Err(IdentityError::Malformed { uri: uri.to_owned() }),
    }
}

fn checked(name: &str) -> Result<String, IdentityError> {
    let fits = name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        && name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if fits { Ok(name.to_owned()) } else { Err(IdentityError::BadName { name: name.to_owned() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_through_its_uri() {
        for identity in
            [Identity::node("orders", "n1").unwrap(), Identity::client(Role::Writer, "shop-7.eu").unwrap()]
        {
            assert_eq!(identity.uri().parse(), Ok(identity));
        }
    }

    #[test]
    fn malformed_identity_uris_are_rejected() {
        for uri in [
            "",
            "starling://",
            "starling://node/a",
            "starling://node/a/b/c",
            "starling://node//b",
            "starling://node/a/../b",
            "starling://client/owner/b",
            "starling://Node/a/b",
            "https://node/a/b",
            "starling://node/a/.b",
            "starling://node/a/b c",
        ] {
            assert!(uri.parse::<Identity>().is_err(), "{uri}");
        }
        assert!(Identity::node(&"x".repeat(65), "n1").is_err());
    }

    #[test]
    fn roles_are_ordered_by_permission() {
        assert!(Role::Reader < Role::Writer && Role::Writer < Role::Admin);
    }

    #[test]
    fn only_readers_and_writers_can_have_a_scope() {
        let uri = "starling://client/writer/app/shop%2F/cart:";
        assert_eq!(parse_scoped(uri).unwrap().1.prefixes(), ["cart:", "shop/"]);
        assert!(uri.parse::<Identity>().is_err(), "parsing must not drop the scope");
        for path in
            ["client/admin/app/shop", "node/prod/n1/shop", "client/writer/app/", "client/writer/app/shop/"]
        {
            assert!(parse_scoped(&format!("{SCHEME}{path}")).is_err(), "{path}");
        }
    }
}
