//! The certificates of a cluster that has an [access list](crate::access). They grant nothing. The cluster's CA only lets
//! clients verify a peer, so all peers hold its key, and sign their own certificates.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rcgen::{
    BasicConstraints, DnType, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
    PublicKeyData,
};
use rustls::pki_types::CertificateDer;
use starling_core::access::{ClusterCa, Grant, KeyId, Kind};
use x509_parser::parse_x509_certificate;

use super::renewal::hosts_of;
use super::{AuthorityError, Issued, leaf_params, params, with_local_hosts};
use crate::access::key_id;
use crate::pem::Pem;
use crate::validity::{Validity, now};
use crate::{Identity, Scope};

/// The organisational unit by which a cluster's CA is recognised.
const UNIT: &str = "Starling access list";

const PEER_DAYS: i64 = 90;

/// Self-signed certificates last as long as their keys are listed.
const SELF_SIGNED_DAYS: i64 = 36_500;

/// Generates a private key, as PEM.
pub fn generate_key() -> Result<String, AuthorityError> {
    Ok(KeyPair::generate()?.serialize_pem())
}

/// The id of a private key's public half.
pub fn id_of_key(key: &str) -> Result<KeyId, AuthorityError> {
    Ok(key_id(&KeyPair::from_pem(key)?.subject_public_key_info()))
}

/// Creates a CA, as a grant without an issuer.
pub fn create(cluster: &str, generation: u32) -> Result<Grant, AuthorityError> {
    let mut params = params(&format!("Starling {:016x}", super::random_number()?), 0)?;
    params.distinguished_name.push(DnType::OrganizationalUnitName, UNIT);
    // The CA must work whatever this machine's clock says.
    (params.not_before, params.not_after) =
        (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(4096, 1, 1));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // A former peer has the key, and must not pose as a web site to a browser that trusts the CA.
    let names = ["localhost", "starling.internal"].map(|name| GeneralSubtree::DnsName(name.to_owned()));
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees: names.into(), excluded_subtrees: Vec::new() });
    let key = KeyPair::generate()?;
    let ca = ClusterCa {
        after_removal: 0,
        generation,
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    };
    Ok(Grant::new(key_id(&key.subject_public_key_info()), cluster, Kind::Ca(ca)))
}

pub(crate) fn is_cluster_ca(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        parsed.subject().iter_organizational_unit().any(|unit| unit.as_str() == Ok(UNIT))
    })
}

impl Issued {
    /// The certificate of a client, or of a new peer until the CA's key has reached it. `ca` is the CA to trust.
    #[doc(hidden)]
    pub fn self_signed(
        ca: String,
        key: String,
        identity: &Identity,
        scope: &Scope,
    ) -> Result<Issued, AuthorityError> {
        let chain = leaf_params(identity, scope, &[], SELF_SIGNED_DAYS)?
            .self_signed(&KeyPair::from_pem(&key)?)?
            .pem();
        Ok(Issued { ca, chain, key })
    }

    /// The certificate of a peer at these addresses.
    #[doc(hidden)]
    pub fn by_peer(
        ca: &ClusterCa,
        key: String,
        peer: &Identity,
        addresses: &[IpAddr],
    ) -> Result<Issued, AuthorityError> {
        let issuer = Issuer::from_ca_cert_pem(&ca.certificate, KeyPair::from_pem(&ca.key)?)?;
        let params =
            leaf_params(peer, &Scope::default(), &with_local_hosts(addresses.iter().copied()), PEER_DAYS)?;
        let chain = params.signed_by(&KeyPair::from_pem(&key)?, &issuer)?.pem();
        Ok(Issued { ca: ca.certificate.clone(), chain, key })
    }

    /// Whether a peer needs a new certificate: the CA or its addresses have changed, or this machine's clock is not in
    /// the first half of the validity period.
    #[doc(hidden)]
    #[must_use]
    pub fn is_outdated(&self, ca: &ClusterCa, addresses: &[IpAddr]) -> bool {
        let is_current = || {
            let certificate = Pem::read(self.chain.as_bytes()).ok()?.certificates().ok()?.remove(0);
            let Validity { begin, end } = Validity::of(&certificate).ok()?;
            let wanted = BTreeSet::from_iter(with_local_hosts(addresses.iter().copied()));
            Some(
                (begin..begin.midpoint(end)).contains(&now())
                    && wanted == hosts_of(&certificate).ok()?.into_iter().collect(),
            )
        };
        self.ca != ca.certificate || is_current() != Some(true)
    }
}
