//! Completes a node's settings at startup: from an invitation, from what a peer remembers, and from the data directory.

use std::error::Error;
use std::path::Path;

use starling_core::ring::entry::Name;
use starling_disk::OpenError;
use starling_server::access::files::{LIST_FILE, load_list};
use starling_server::config::{ServerConfig, Settings};
use starling_server::{Recovery, ServerOptions, machine};
use starling_transport::Credentials;
use starling_transport::invitation::Invitation;

use crate::error::ErrorKind;
use crate::peer::{Peer, PeerStart, SETTINGS_FILE};
use crate::{credentials, join};

const SUFFIX_LENGTH: usize = 5;

/// Where a node that has no cluster yet is told to get one.
pub enum Origin {
    /// From its settings.
    Unstated,
    /// It is the first peer of a new cluster.
    New,
    Invitation(Invitation),
}

/// A node that is ready to start.
pub struct Startup {
    /// The settings that were completed here. Flags and configuration files override them.
    pub defaults: Settings,
    pub config: ServerConfig,
    pub credentials: Credentials,
    /// `None` if the node is no peer, and cannot become one.
    pub peer: Option<PeerStart>,
}

/// Whether a node with these settings would bootstrap a cluster of its own, without being told its size.
#[must_use]
pub fn would_bootstrap(settings: &Settings) -> bool {
    let is_unused = |data: &Path| !data.join("format").exists() && !data.join(SETTINGS_FILE).exists();
    settings.data().is_ok_and(|data| is_unused(data) && join::pending_keys(data).next().is_none())
        && settings.seeds.as_ref().is_none_or(Vec::is_empty)
        && settings.found.is_none()
        && settings.recover != Some(true)
}

impl Startup {
    /// Blocks while it reads files, resolves names and accepts an invitation. `flags` override `files`, and
    /// `in_memory` overrides any credential files.
    pub fn prepare(
        flags: &Settings,
        files: Settings,
        origin: &Origin,
        in_memory: Option<Credentials>,
    ) -> Result<Startup, Box<dyn Error>> {
        let given = flags.clone().or(files);
        let data = given.data()?;
        let stored = Peer::load(data)?;
        let is_first = stored.is_none();
        let peer = enter_cluster(origin, (&given, flags), stored, in_memory.is_some())?;

        let mut defaults = peer.as_ref().map(Peer::defaults).unwrap_or_default();
        let mut settings = given.clone().or(defaults.clone());
        settings.seeds.get_or_insert_default().extend(peer.iter().flat_map(Peer::seeds));
        let mut config = settings.resolve()?;
        check_not_bootstrapping_by_mistake(&config, is_first)?;
        let files = config.credentials.clone().filter(|_| in_memory.is_none());
        let own_ca = in_memory.or(files.as_ref().map(credentials::load).transpose()?);
        let has_new_list = own_ca.is_none() && replace_lost_list(&config, peer.as_ref())?;
        let loaded = stored_credentials(&config, peer.as_ref(), own_ca)?;
        if given.name.is_none() && defaults.name.is_none() {
            config.node.name = default_name(&config, loaded.as_ref())?;
            defaults.name = Some(config.node.name.to_string());
        }
        if let Some(list) = loaded.as_ref().and_then(Credentials::list).filter(|_| given.cluster.is_none()) {
            config.cluster = defaults.cluster.insert(list.list.cluster.clone()).clone();
        }
        let mut credentials = match loaded {
            Some(loaded) => credentials::check(loaded, files.as_ref(), &config)?,
            None => credentials::issue(&config, peer.is_some())?,
        };
        credentials.revoke(config.revoked.clone());

        let is_peer = peer.is_some() || config.names.follows_machine() || credentials.list().is_some();
        let peer = (is_peer || credentials.access().is_some()).then(|| {
            let mut peer = peer.unwrap_or_else(|| Peer::new(data));
            let (name, cluster) = (Some(config.node.name.to_string()), Some(config.cluster.clone()));
            // These say who the node is, so they count even if they come from a configuration file.
            let Settings { listen, ca, cert, key, .. } = given.clone();
            // A node on the default loopback address stays there if it becomes a peer.
            let listen = listen.or(defaults.listen.is_none().then(|| config.listen.to_string()));
            peer.remember(Settings { name, cluster, listen, ca, cert, key, ..flags.clone() });
            PeerStart { peer, credentials: credentials.clone(), files, is_peer, is_first, has_new_list }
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

/// Accepts a new invitation or creates a cluster, if that is what this start is for. `given` has all settings, and `flags`
/// those to remember.
fn enter_cluster(
    origin: &Origin,
    (given, flags): (&Settings, &Settings),
    stored: Option<Peer>,
    has_credentials: bool,
) -> Result<Option<Peer>, Box<dyn Error>> {
    let (data, has_own_ca) = (given.data()?, has_credentials || given.ca.is_some());
    let mut new = Peer::new(data);
    new.learned.has_access_list = true;
    let is_first_peer = match origin {
        Origin::Invitation(invitation) => {
            let accepted =
                stored.iter().flat_map(|peer| &peer.invited).flat_map(|invited| &invited.invitations);
            if Vec::from_iter(accepted).contains(&&invitation.id()) {
                return Ok(stored);
            }
            return join::accept(invitation, given, flags, stored.unwrap_or(new)).map(Some);
        }
        Origin::New if has_own_ca || given.found.is_some() || given.seeds.is_some() => {
            return Err("--new cannot be combined with --found, --seed, or --ca, --cert and --key".into());
        }
        // The first start may have failed after it had written the list.
        Origin::New if stored.is_none() && data.join("format").exists() => {
            return Ok(data.join(LIST_FILE).exists().then_some(new));
        }
        Origin::New => would_bootstrap(given),
        Origin::Unstated => {
            would_bootstrap(given) && !has_own_ca && given.clone().resolve()?.names.follows_machine()
        }
    };
    if !is_first_peer {
        return Ok(stored);
    }
    given.clone().or(new.defaults()).resolve()?;
    let cluster = given.cluster.clone().unwrap_or_else(|| format!("starling-{}", random_suffix()));
    credentials::create_cluster(data, &cluster, &given.name.clone().unwrap_or_else(unique_name))?;
    Ok(Some(new))
}

/// A cluster's only peer has nobody to invite it again. If it has lost its access list or its key, `--recover` therefore gives
/// it new ones, which admit nobody else. Returns whether it has done so.
fn replace_lost_list(config: &ServerConfig, peer: Option<&Peer>) -> Result<bool, Box<dyn Error>> {
    let data = &config.data;
    if !peer.is_some_and(|peer| peer.learned.has_access_list && peer.learned.members.is_empty()) {
        return Ok(false);
    }
    let problem = match load_list(data) {
        Ok(Some(list)) => credentials::listed(data, list, &[]).err().map(|error| error.to_string()),
        Ok(None) => Some(missing_list(data)),
        Err(problem) => Some(problem),
    };
    let Some(problem) = problem else { return Ok(false) };
    let Ok((Some(own), Some(_))) = starling_server::stored_identity(data) else { return Ok(false) };
    if !config.recover {
        return Err(format!(
            "{problem}. This peer is the only one of its cluster, so restore the file, or start it once with --recover. \
             That keeps the data, but creates a new access list and CA, so clients and tokens must be issued again"
        )
        .into());
    }
    credentials::replace_list(data, &config.cluster, own.name.as_str())?;
    tracing::warn!("{problem}; created a new access list and CA, so clients and tokens must be issued again");
    Ok(true)
}

fn missing_list(data: &Path) -> String {
    format!("this peer's access list {} is missing", data.join(LIST_FILE).display())
}

/// The credentials that a node already has; `None` if it needs some from the development CA.
fn stored_credentials(
    config: &ServerConfig,
    peer: Option<&Peer>,
    own_ca: Option<Credentials>,
) -> Result<Option<Credentials>, Box<dyn Error>> {
    let (data, addresses) =
        (&config.data, Vec::from_iter(config.node.addresses.iter().map(|address| address.ip())));
    let unusable = |problem: String| {
        let name = peer.and_then(|peer| peer.settings.name.as_deref()).unwrap_or("NAME");
        format!(
            "{problem}. Run `starling invite --name {name}` on another peer, and start this one with that invitation"
        )
    };
    // Falling back to the CA would admit every former peer, since they all have its key.
    let missing = || Err(unusable(missing_list(data)).into());
    match (load_list(data).map_err(unusable)?, peer) {
        (Some(_), _) if own_ca.is_some() => {
            Err("this peer has an access list and its own key, so it takes no --ca, --cert and --key".into())
        }
        (Some(list), _) => Ok(Some(
            credentials::listed(data, list, &addresses).map_err(|error| unusable(error.to_string()))?,
        )),
        (None, Some(peer)) if peer.learned.has_access_list => missing(),
        (None, _) if own_ca.is_some() => {
            if own_ca.as_ref().is_some_and(Credentials::is_listed) {
                missing()
            } else {
                Ok(own_ca)
            }
        }
        (None, peer) => match credentials::invited(data) {
            Ok(stored) if stored.is_listed() => missing(),
            stored if peer.is_some_and(|peer| peer.invited.is_some()) => stored.map(Some),
            _ => Ok(None),
        },
    }
}

/// A node without data and seeds bootstraps a cluster of its own. That is wrong if its directory belongs to a peer.
fn check_not_bootstrapping_by_mistake(config: &ServerConfig, is_first: bool) -> Result<(), Box<dyn Error>> {
    let data = &config.data;
    if data.join("format").exists()
        || config.recover
        || config.node.awaits_seeds
        || !config.node.seeds.is_empty()
    {
        Ok(())
    } else if !is_first {
        let message = format!(
            "this peer's data is missing: add --recover --seed HOST to rebuild it from the other peers, or delete {} \
             to start a new cluster",
            data.join(SETTINGS_FILE).display()
        );
        Err(crate::error::Error::new(ErrorKind::DataLost, message).into())
    } else if let Some(key) = join::pending_keys(data).next() {
        Err(format!(
            "this node was interrupted while it accepted an invitation: give it the invitation again to resume, or delete {} to \
             give up",
            key.display()
        )
        .into())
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
    format!("{}-{}", machine::name(), random_suffix())
}

/// The part of a node's name before its random suffix; `None` if it has none.
#[must_use]
pub fn host_in_name(name: &str) -> Option<&str> {
    let is_random = |suffix: &str| suffix.len() == SUFFIX_LENGTH && suffix.chars().all(|c| c.is_digit(36));
    name.rsplit_once('-').filter(|(_, suffix)| is_random(suffix)).map(|(host, _)| host)
}

fn random_suffix() -> String {
    String::from_iter((0..SUFFIX_LENGTH).map(|_| fastrand::digit(36)))
}
