//! Accepts an invitation, and stores what it grants.
//!
//! Each invitation gets a new key, which is saved before it is sent, and `peer.toml` is saved last. After a crash at any
//! point, the same command therefore presents the same key, and the inviter repeats its welcome.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use starling_disk::OpenError;
use starling_server::access::files::{load_list, save_credentials, save_list};
use starling_server::config::Settings;
use starling_transport::authority::{Issued, cluster_ca};
use starling_transport::invitation::{Application, Invitation, InviterConnection, JoinError, Welcome};
use starling_transport::{Identity, Scope, small_file};

use crate::peer::{Learned, Peer};
use crate::startup::unique_name;

const PENDING_KEY_PREFIX: &str = "invitation-";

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
        // A corrupt directory is recovered once the node has its key listed.
        stored => stored.unwrap_or_default(),
    };
    let (node_id, stored_name) = stored.map(|stored| (stored.node, String::from(stored.name))).unzip();
    if let (Some(stored), Some(name)) = (&stored_name, &settings.name)
        && stored != name
    {
        return Err(format!("the data belongs to node {stored}, not to {name}: leave out --name").into());
    }
    let _lock = starling_disk::lock_directory(data)?;
    let (name, cluster) = (settings.name.or(stored_name), settings.cluster);
    let stored_ids = cluster_id.zip(node_id);
    let application =
        Application { is_client: false, name, default_name: unique_name(), cluster, stored_ids };
    let (key, Welcome { ca, grant, mut peers, seeds, given: inviter, is_member }, _) =
        apply(invitation, application, data)?;

    let (name, cluster) = (grant.name, peers.cluster.clone());
    let issued = Issued::self_signed(ca, key, &Identity::node(&cluster, &name)?, &Scope::default())?;
    // A peer that gets a new key may know of revocations that the others have not heard of.
    if let Ok(Some(old)) = load_list(data)
        && !old.grants.is_disjoint(&peers.grants)
    {
        peers.merge(old);
    }
    (peer.settings.ca, peer.settings.cert, peer.settings.key) = (None, None, None);
    peer.learned = Learned { has_access_list: true, cluster_id: None, members: seeds };
    peer.remember(Settings { name: Some(name.clone()), cluster: Some(cluster.clone()), ..flags.clone() });
    // This lasts until the node has started, and has no effect if its data is intact.
    peer.settings.recover = is_member.then_some(true);
    let invited = peer.invited.get_or_insert_default();
    invited.invitations.push(invitation.id());
    invited.seeds = inviter;
    save_list(data, &peers)?;
    save_credentials(data, &issued)?;
    peer.save()?;
    remove_pending_keys(data);
    tracing::info!(name, cluster, "accepted the invitation; later starts do not need it");
    Ok(peer)
}

/// Applies with the invitation's key in `folder`, which is created if necessary. Returns that private key too.
pub fn apply(
    invitation: &Invitation,
    application: Application,
    folder: &Path,
) -> Result<(String, Welcome, InviterConnection), Box<dyn Error>> {
    tracing::info!(addresses = ?Vec::from_iter(invitation.addresses()), "contacting the inviter");
    let inviter = block_on(invitation.connect())?;
    let name = format!("{PENDING_KEY_PREFIX}{}.key", invitation.id());
    let path = folder.join(&name);
    let (key, is_new) = match fs::read_to_string(&path) {
        Ok(key) => (key, false),
        Err(error) if error.kind() == ErrorKind::NotFound => (cluster_ca::generate_key()?, true),
        Err(error) => return Err(format!("cannot read {}: {error}", path.display()).into()),
    };
    small_file::replace(folder, &name, &key)?;
    match block_on(inviter.apply(&key, application)) {
        Ok(welcome) => Ok((key, welcome, inviter)),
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

/// The keys of the invitations that were begun in this directory.
pub(crate) fn pending_keys(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let is_pending = |name: &str| name.starts_with(PENDING_KEY_PREFIX) && name.ends_with(".key");
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(move |entry| entry.file_name().to_str().is_some_and(is_pending)).map(|entry| entry.path())
}

/// Call this once an invitation is accepted. A file that remains does no harm.
pub fn remove_pending_keys(folder: &Path) {
    pending_keys(folder).for_each(|path| _ = fs::remove_file(path));
}
