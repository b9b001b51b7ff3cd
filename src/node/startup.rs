//! Completes a node's settings at startup: from an invitation, from what a peer remembers, and from the data directory.

use std::error::Error;

use starling_core::ring::entry::Name;
use starling_server::config::{ServerConfig, Settings};
use starling_server::{Recovery, ServerOptions, machine};
use starling_store::OpenError;
use starling_transport::Credentials;
use starling_transport::invitation::Invitation;

use crate::peer::{CA_FILE, KEY_FILE, Peer, SETTINGS_FILE, replace_file};
use crate::{credentials, join};

/// A node that is ready to start.
pub struct Startup {
    /// The settings that were completed here. Flags and configuration files override them.
    pub defaults: Settings,
    pub config: ServerConfig,
    pub credentials: Credentials,
    /// `None` unless the node is a peer.
    pub peer: Option<PeerStart>,
}

/// A peer with the settings of this start.
#[derive(Clone)]
pub struct PeerStart {
    peer: Peer,
    /// The certificate of the development CA, if the peer uses that.
    development_ca: Option<String>,
    /// Whether this is its first start as a peer.
    pub is_first: bool,
}

impl PeerStart {
    /// Call this once the node is listening, so that settings with which it cannot start are not remembered.
    pub fn remember(&self) {
        let ca = self.development_ca.as_ref().map_or(Ok(()), |ca| replace_file(&self.peer.data, CA_FILE, ca));
        if let Err(error) = ca.and_then(|()| self.peer.save()) {
            tracing::warn!("{error}; the next start needs the same flags again");
        }
    }
}

impl Startup {
    /// Blocks while it reads files, resolves names and accepts an invitation. `flags` override `files`, and
    /// `in_memory` overrides any credential files.
    pub fn prepare(
        flags: &Settings,
        files: Settings,
        invitation: Option<&Invitation>,
        in_memory: Option<Credentials>,
    ) -> Result<Startup, Box<dyn Error>> {
        let given = flags.clone().or(files);
        let data = given.data()?;
        let mut peer = Peer::load(data)?;
        let is_first = peer.is_none();
        let invited = peer.as_ref().and_then(|peer| peer.invited.as_ref());
        let is_new =
            |new: &&Invitation| invited.is_none_or(|invited| !invited.invitations.contains(&new.id()));
        if let Some(invitation) = invitation.filter(is_new) {
            peer = Some(join::accept(invitation, &given, flags, peer.unwrap_or_else(|| Peer::new(data)))?);
        }

        let mut defaults = peer.as_ref().map(Peer::defaults).unwrap_or_default();
        let mut config = given.clone().or(defaults.clone()).resolve()?;
        check_not_bootstrapping_by_mistake(&config, peer.as_ref())?;
        let files = config.credentials.clone().filter(|_| in_memory.is_none());
        let loaded = in_memory.or(files.as_ref().map(credentials::load).transpose()?);
        if given.name.is_none() && defaults.name.is_none() {
            config.node.name = default_name(&config, loaded.as_ref())?;
            defaults.name = Some(config.node.name.to_string());
        }
        let (mut credentials, development_ca) = match loaded {
            Some(loaded) => (credentials::check(loaded, files.as_ref(), &config)?, None),
            None => {
                let known_ca = peer.as_ref().map(|_| data.join(CA_FILE));
                credentials::issue(&config, known_ca.as_deref()).map(|(issued, ca)| (issued, Some(ca)))?
            }
        };
        credentials.revoke(config.revoked.clone());

        let peer =
            peer.or_else(|| config.names.follows_machine().then(|| Peer::new(data))).map(|mut peer| {
                let (name, cluster) = (Some(config.node.name.to_string()), Some(config.cluster.clone()));
                // These say who the node is, so they count even if they come from a configuration file.
                let Settings { listen, ca, cert, key, .. } = given.clone();
                peer.remember(Settings { name, cluster, listen, ca, cert, key, ..flags.clone() });
                PeerStart { peer, development_ca, is_first }
            });
        Ok(Startup { defaults, config, credentials, peer })
    }

    /// The options for [`recovery::run`](crate::recovery::run), without HTTP/3.
    #[must_use]
    pub fn server_options(&self) -> ServerOptions {
        let ServerConfig { node, listen, names, data, disk, faults, recover, .. } = self.config.clone();
        let (credentials, recovery) =
            (self.credentials.clone(), if recover { Recovery::Wanted } else { Recovery::Off });
        ServerOptions {
            node,
            listen,
            names,
            data,
            disk,
            credentials,
            faults,
            http3: None,
            recovery,
            chosen_id: None,
        }
    }
}

/// A node without data and seeds bootstraps a cluster of its own. That is wrong if its directory belongs to a peer.
fn check_not_bootstrapping_by_mistake(config: &ServerConfig, peer: Option<&Peer>) -> Result<(), String> {
    let (data, key) = (&config.data, config.data.join(KEY_FILE));
    if data.join("format").exists()
        || config.recover
        || config.node.awaits_seeds
        || !config.node.seeds.is_empty()
    {
        Ok(())
    } else if peer.is_some() {
        Err(format!(
            "this peer's data is missing: add --recover --seed HOST to rebuild it from the other peers, or delete {} \
             to start a new cluster",
            data.join(SETTINGS_FILE).display()
        ))
    } else if key.exists() && config.credentials.is_none() {
        Err(format!(
            "this node was interrupted while it accepted an invitation: add --invite again to resume, or delete {} to \
             give up",
            key.display()
        ))
    } else {
        Ok(())
    }
}

/// The name of a node that was given none: the one in its certificate or its data, or else a new one.
fn default_name(config: &ServerConfig, credentials: Option<&Credentials>) -> Result<Name, Box<dyn Error>> {
    if let Some(identity) = credentials.map(Credentials::identity).filter(|identity| identity.is_node()) {
        return Ok(Name::new(identity.name())?);
    }
    match starling_server::stored_identity(&config.data) {
        Ok((Some(stored), _)) => return Ok(stored.name),
        Err(error @ OpenError::InUse(_)) => return Err(error.into()),
        // Opening the directory reports any other error again, and can recover from it.
        Ok((None, _)) | Err(_) => {}
    }
    // A fixed address is unique and recognisable, and still gives the same name after a disk is lost. A stored
    // cluster may name any node after its address, so recovery always looks for that name.
    let is_fixed = !config.listen.ip().is_unspecified() && config.listen.port() != 0;
    Ok(if is_fixed || config.recover { config.node.name.clone() } else { Name::new(unique_name())? })
}

/// The host name with a random suffix, because many machines have the same host name.
pub(crate) fn unique_name() -> String {
    format!("{}-{}", machine::name(), String::from_iter((0..5).map(|_| fastrand::digit(36))))
}
