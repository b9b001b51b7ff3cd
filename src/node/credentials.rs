//! A node's credentials: by its cluster's access list, from its files, or from the development CA.

use std::error::Error;
use std::net::IpAddr;
use std::path::Path;

use starling_core::access::{AccessList, Grant};
use starling_server::access::files::{
    CA_FILE, CERTIFICATE_FILE, KEY_FILE, LIST_FILE, save_credentials, save_list,
};
use starling_server::config::{CredentialFiles, ServerConfig};
use starling_transport::authority::{Issued, cluster_ca, development_directory, with_local_hosts};
use starling_transport::{Authority, Credentials, Identity, small_file};

/// Writes the files of a cluster's first peer: its key, and a list with that key and a new CA.
pub(crate) fn create_cluster(data: &Path, cluster: &str, name: &str) -> Result<(), Box<dyn Error>> {
    let (identity, key) = (Identity::node(cluster, name)?, cluster_ca::generate_key()?);
    let list = AccessList::new(
        cluster,
        [Grant::peer(cluster_ca::id_of_key(&key)?, name), cluster_ca::create(cluster, 1)?],
    );
    let ca = list.ca().ok_or("the new cluster has no CA")?;
    let _lock = starling_disk::lock_directory(data)?;
    save_credentials(data, &Issued::by_peer(ca, key, &identity, &[])?)?;
    Ok(save_list(data, &list)?)
}

/// Like [`create_cluster`], but first moves what is left of the old key and list aside, to `NAME.old`.
pub(crate) fn replace_list(data: &Path, cluster: &str, name: &str) -> Result<(), Box<dyn Error>> {
    for path in [KEY_FILE, LIST_FILE].map(|file| data.join(file)).iter().filter(|path| path.exists()) {
        std::fs::rename(path, path.with_added_extension("old"))
            .map_err(|error| format!("cannot move {} aside: {error}", path.display()))?;
    }
    create_cluster(data, cluster, name)
}

/// The credentials of a peer that has an access list, under the name that the list has for its key.
pub(crate) fn listed(
    data: &Path,
    list: AccessList,
    addresses: &[IpAddr],
) -> Result<Credentials, Box<dyn Error>> {
    let key = read(data, KEY_FILE)?;
    let own = cluster_ca::id_of_key(&key).ok().and_then(|id| list.grant(id));
    let own =
        own.ok_or_else(|| format!("{} is not a key of the access list", data.join(KEY_FILE).display()))?;
    let issued = match list.ca() {
        Some(ca) => Issued::by_peer(ca, key, &Identity::node(&list.cluster, &own.name)?, addresses)?,
        None => stored(data)?,
    };
    Ok(Credentials::of_peer(issued, Some(list))?)
}

/// The credentials of a peer that got its certificate by invitation, in a cluster that has no access list yet.
pub(crate) fn invited(data: &Path) -> Result<Credentials, Box<dyn Error>> {
    // This names the files in its errors.
    Credentials::load(&data.join(CA_FILE), &data.join(CERTIFICATE_FILE), &data.join(KEY_FILE))?;
    Ok(Credentials::of_peer(stored(data)?, None)?)
}

/// Issues credentials from the development CA. A peer keeps its key, and has recorded its CA: with any other, it would be
/// cut off from its cluster.
pub(crate) fn issue(config: &ServerConfig, is_peer: bool) -> Result<Credentials, Box<dyn Error>> {
    let directory = development_directory()?;
    let recorded = |name| read(&config.data, name).ok().filter(|_| is_peer);
    if let Some(known) = recorded(CA_FILE)
        && (!directory.exists() || Authority::load(&directory)?.certificate_pem() != known)
    {
        return Err(format!(
            "the CA of this peer is not in {}: restore it there, or start the peer as the user who created it. To switch \
             to another CA, which the other peers do not trust, delete {}",
            directory.display(),
            config.data.join(CA_FILE).display()
        )
        .into());
    }
    let hosts = with_local_hosts(config.node.addresses.iter().map(|address| address.ip()));
    let authority = Authority::load_or_create(&directory)?.issuing_for_hosts(hosts);
    let key = recorded(KEY_FILE).map_or_else(cluster_ca::generate_key, Ok)?;
    let issued = authority.certify_node(key, &Identity::node(&config.cluster, config.node.name.as_str())?)?;
    Ok(Credentials::of_peer(issued, None)?)
}

fn stored(data: &Path) -> Result<Issued, String> {
    Ok(Issued { ca: read(data, CA_FILE)?, chain: read(data, CERTIFICATE_FILE)?, key: read(data, KEY_FILE)? })
}

fn read(data: &Path, name: &str) -> Result<String, String> {
    let path = data.join(name);
    small_file::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))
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
        if let Identity::Node { cluster, name } = identity
            && credentials.access().is_some()
        {
            return Err(format!("this is peer {name} of cluster {cluster}: leave out --name and --cluster"));
        }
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
