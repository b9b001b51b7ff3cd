//! A node's credentials: from its files, or from the development CA.

use std::error::Error;
use std::path::Path;

use starling_server::config::{CredentialFiles, ServerConfig};
use starling_transport::authority::{development_directory, with_local_hosts};
use starling_transport::{Authority, Credentials, Identity};

/// Issues credentials from the development CA, and returns that CA's certificate too. `known_ca` is the file in which
/// a peer has recorded its CA. With any other, it would be cut off from its cluster.
pub(crate) fn issue(
    config: &ServerConfig,
    known_ca: Option<&Path>,
) -> Result<(Credentials, String), Box<dyn Error>> {
    let directory = development_directory()?;
    if let Some(file) = known_ca
        && let Ok(known) = std::fs::read_to_string(file)
        && !Authority::load(&directory).is_ok_and(|authority| authority.certificate_pem() == known)
    {
        let (directory, file) = (directory.display(), file.display());
        return Err(format!(
            "the CA of this peer is not in {directory}, or has expired: restore it there, or start the peer as the \
             user who created it. To switch to another CA, which the other peers do not trust, delete {file}"
        )
        .into());
    }
    let hosts = with_local_hosts(config.node.addresses.iter().map(|address| address.ip()));
    let authority = Authority::load_or_create(&directory)?.issuing_for_hosts(hosts);
    let issued = authority.issue_node(&config.cluster, config.node.name.as_str())?;
    Ok((issued.credentials()?, issued.ca))
}

pub fn load(files: &CredentialFiles) -> Result<Credentials, String> {
    Credentials::load(&files.ca, &files.certificate, &files.key).map_err(|error| error.to_string())
}

/// Checks that credentials belong to this node, and that peers and clients would accept them. Otherwise every
/// handshake would fail, and only the other side's log would say why.
pub fn check(
    credentials: Credentials,
    files: Option<&CredentialFiles>,
    config: &ServerConfig,
) -> Result<Credentials, String> {
    let file = files.map_or("given in memory".to_owned(), |files| files.certificate.display().to_string());
    let (identity, cluster, name) = (credentials.identity(), &config.cluster, config.node.name.as_str());
    if !matches!(identity, Identity::Node { cluster: c, name: n } if c == cluster && n == name) {
        return Err(format!(
            "the certificate {file} is for {}, but this is node {name} of cluster {cluster}: \
             set --name and --cluster to match, or issue another one with `starling cert node`",
            identity.uri(),
        ));
    }
    credentials.verify_as_server().map_err(|problem| {
        format!(
            "no peer or client could connect to a node with the certificate {file}: {problem}. Issue another one \
             with `starling cert node`, or follow the certificate profile in docs/operations/certificates.md"
        )
    })?;
    Ok(credentials)
}
