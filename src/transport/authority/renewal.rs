//! Issues a certificate again.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;

use super::{Authority, Issued};
use crate::identity::{Identity, NODE_SERVER_NAME};
use crate::pem::Pem;

impl Authority {
    /// Issues a certificate with a new key, and with the identity, scope and hosts of this one, which may have expired.
    #[doc(hidden)]
    pub fn renew(&self, pem: &[u8]) -> Result<Issued, String> {
        let certificate = Pem::read(pem)?.certificates()?.remove(0);
        let (identity, scope) = Identity::with_scope(&certificate).map_err(|error| error.to_string())?;
        let hosts = hosts_of(&certificate)?;
        self.issue(&identity, &scope, &hosts).map_err(|error| error.to_string())
    }
}

/// The host names and addresses that a certificate has for HTTP clients.
pub(super) fn hosts_of(certificate: &[u8]) -> Result<Vec<String>, String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
    let names = parsed.subject_alternative_name().map_err(|error| error.to_string())?;
    Ok(names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect())
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) if name != NODE_SERVER_NAME => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(bytes)
                .map(IpAddr::from)
                .or(<[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}
