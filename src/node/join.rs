//! Accepts an invitation, and stores what it grants in the data directory.
//!
//! The key is saved before it is sent, and `peer.toml` is saved last. After a crash at any point, the same command
//! therefore presents the same key, and the inviter repeats its grant.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use futures_lite::future::block_on;
use starling_server::config::Settings;
use starling_store::OpenError;
use starling_transport::invitation::{Application, Grant, Invitation, JoinError, generate_key};
use starling_transport::{Credentials, Identity};

use crate::peer::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, Peer, replace_file};
use crate::startup::unique_name;

/// `given` has all settings, and `flags` those to remember.
pub(crate) fn accept(
    invitation: &Invitation,
    given: &Settings,
    flags: &Settings,
    mut peer: Peer,
) -> Result<Peer, Box<dyn Error>> {
    let data = given.data()?;
    if given.ca.is_some() || given.found.is_some() {
        return Err("an invitation cannot be combined with --found, or with --ca, --cert and --key".into());
    }
    // Invalid settings must not use up the invitation.
    let settings = given.clone().or(peer.defaults());
    settings.clone().resolve()?;
    let (stored, cluster_id) = match starling_server::stored_identity(data) {
        Err(error @ (OpenError::InUse(_) | OpenError::AnotherFormat { .. })) => return Err(error.into()),
        // A corrupt directory is recovered once the node has a certificate.
        stored => stored.unwrap_or_default(),
    };
    let (node_id, stored_name) = stored.map(|stored| (stored.node, String::from(stored.name))).unzip();
    if let (Some(stored), Some(name)) = (&stored_name, &settings.name)
        && stored != name
    {
        return Err(format!("the data belongs to node {stored}, not to {name}: leave out --name").into());
    }
    let _lock = starling_store::lock_directory(data)?;
    let (name, cluster) = (settings.name.or(stored_name), settings.cluster);
    let application =
        Application { name, default_name: unique_name(), cluster, stored_ids: cluster_id.zip(node_id) };
    let (key, grant) = apply(invitation, application, data)?;

    let credentials = Credentials::from_pem(&grant.ca, &grant.certificate, &key)?;
    let Identity::Node { cluster, name } = credentials.identity().clone() else {
        return Err("the inviter did not send a node certificate".into());
    };
    let has_only_ipv6 = !grant.seeds.is_empty() && grant.seeds.iter().all(|seed| seed.is_ipv6());
    peer.settings.listen.get_or_insert(if has_only_ipv6 { "[::]" } else { "0.0.0.0" }.to_owned());
    (peer.settings.ca, peer.settings.cert, peer.settings.key) = (None, None, None);
    peer.settings.seeds = Some(Vec::from_iter(grant.seeds.iter().map(ToString::to_string)));
    peer.remember(Settings { name: Some(name.clone()), cluster: Some(cluster.clone()), ..flags.clone() });
    // This lasts until the node has started, and has no effect if its data is intact.
    peer.settings.recover = grant.is_member.then_some(true);
    let invited = peer.invited.get_or_insert_default();
    invited.by = grant.inviter;
    invited.invitations.push(invitation.id());
    replace_file(data, CA_FILE, &grant.ca)?;
    replace_file(data, CERTIFICATE_FILE, &grant.certificate)?;
    peer.save()?;
    tracing::info!(name, cluster, "accepted the invitation; later starts need only --data");
    Ok(peer)
}

/// Returns the private key, and the grant for it.
fn apply(
    invitation: &Invitation,
    application: Application,
    data: &Path,
) -> Result<(String, Grant), Box<dyn Error>> {
    tracing::info!(addresses = ?Vec::from_iter(invitation.addresses()), "contacting the inviter");
    let inviter = block_on(invitation.connect())?;
    let path = data.join(KEY_FILE);
    let (key, is_new) = match fs::read_to_string(&path) {
        Ok(key) => (key, false),
        Err(error) if error.kind() == ErrorKind::NotFound => (generate_key()?, true),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display()).into()),
    };
    replace_file(data, KEY_FILE, &key)?;
    match block_on(inviter.apply(&key, application)) {
        Ok(grant) => Ok((key, grant)),
        Err(JoinError::BadKey) => {
            Err(format!("{} is corrupt: delete it, and try again", path.display()).into())
        }
        Err(error) => {
            if is_new && matches!(error, JoinError::Refused(_)) {
                let _ = fs::remove_file(path);
            }
            Err(error.into())
        }
    }
}
