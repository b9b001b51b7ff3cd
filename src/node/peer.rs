//! A *peer* is a node that remembers its settings: one that has an access list, or that advertises its machine's
//! addresses. It keeps these files in its data directory:
//!
//! ```text
//! peer.toml    its settings, in the format of a configuration file, and the tables [invited], [learned] and [last_start]
//! client.toml  how commands on its machine connect
//! access.toml  the cluster's access list
//! peer.key     its private key
//! peer.pem     its certificate
//! ca.pem       the certificate of the cluster's CA
//! ```

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_core::access::Snapshot;
use starling_server::access::files::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, save_credentials};
use starling_server::config::{ConfigError, CredentialFiles, LogFormat, LogSettings, Settings, load_toml};
use starling_server::{NodeHandle, addresses};
use starling_transport::client_file::ClientFile;
use starling_transport::{Credentials, saved_clusters, small_file};

pub const SETTINGS_FILE: &str = saved_clusters::PEER_FILE;

const INVITED_TABLE: &str = "invited";
const LEARNED_TABLE: &str = "learned";
const LAST_START_TABLE: &str = "last_start";
const HEADER: &str = "# This peer rewrites these settings at every start. Flags override them, and are remembered too.\n\
                      # To forget a setting, stop the peer and delete its line.\n";

/// How often a running peer compares its files with the cluster.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// The contents of a peer's `peer.toml`.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) data: PathBuf,
    pub(crate) settings: Settings,
    pub(crate) invited: Option<Invited>,
    pub(crate) learned: Learned,
    pub(crate) last_start: LastStart,
}

/// How `starling node` last ran a peer, for other commands. It has no effect on the next start.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LastStart {
    /// The setting `advertise`, from any source.
    pub advertise: Option<Vec<String>>,
    /// The file of `--config`. Like the other paths, it is absolute.
    pub config: Option<String>,
    /// The file of `STARLING_SHARED_SETTINGS`.
    pub shared_settings: Option<String>,
    /// Where the relative paths in those two files start; `None` without such files.
    pub working_directory: Option<String>,
    /// The user's configuration directory.
    pub config_directory: Option<String>,
    /// The flags `--log` and `--log-format`.
    pub log: Option<String>,
    pub log_format: Option<LogFormat>,
}

/// Whether the peer in this directory has recorded that it is in a cluster.
#[must_use]
pub fn knows_cluster(data: &Path) -> bool {
    Peer::load(data).is_ok_and(|peer| peer.is_some_and(|peer| peer.learned.cluster_id.is_some()))
}

/// Whether the peer in this directory has accepted an invitation.
#[must_use]
pub fn is_invited(data: &Path) -> bool {
    Peer::load(data).is_ok_and(|peer| peer.is_some_and(|peer| peer.invited.is_some()))
}

/// Reads how the peer in this directory last ran.
pub fn last_start(data: &Path) -> Result<LastStart, ConfigError> {
    Ok(Peer::load(data)?.map(|peer| peer.last_start).unwrap_or_default())
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Invited {
    /// The ids of all invitations that it has accepted, so that a command that names one just starts the node.
    pub(crate) invitations: Vec<String>,
    /// The last inviter's host names and forwarded addresses, which the members do not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) seeds: Vec<String>,
}

/// The settings that a peer has learned from its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Learned {
    /// Whether the cluster has an access list. The peer must then never start without it.
    pub(crate) has_access_list: bool,
    /// The cluster's id in hexadecimal, so that commands on this machine refuse any other cluster.
    pub(crate) cluster_id: Option<String>,
    /// The members' last known addresses, which it uses as seeds.
    pub(crate) members: Vec<SocketAddr>,
}

impl Peer {
    pub(crate) fn new(data: &Path) -> Peer {
        Peer {
            data: data.to_owned(),
            settings: Settings::default(),
            invited: None,
            learned: Learned::default(),
            last_start: LastStart::default(),
        }
    }

    /// Returns `None` if the directory is not a peer's.
    pub(crate) fn load(data: &Path) -> Result<Option<Peer>, ConfigError> {
        let path = data.join(SETTINGS_FILE);
        let mut table: toml::Table = match load_toml(&path) {
            Err(ConfigError::File { error, .. })
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            table => table?,
        };
        if table.remove("secrets").is_some() {
            tracing::info!(
                "dropped the setting `secrets` from {}: nodes now share one secret",
                path.display()
            );
        }
        let invalid = |error| ConfigError::Syntax { path: path.clone(), error: Box::new(error) };
        let invited = table.remove(INVITED_TABLE).map(toml::Value::try_into).transpose().map_err(invalid)?;
        let learned = table.remove(LEARNED_TABLE).map(toml::Value::try_into).transpose().map_err(invalid)?;
        let last_start =
            table.remove(LAST_START_TABLE).map(toml::Value::try_into).transpose().map_err(invalid)?;
        let (learned, last_start) = (learned.unwrap_or_default(), last_start.unwrap_or_default());
        let settings = table.try_into().map_err(invalid)?;
        Ok(Some(Peer { data: data.to_owned(), settings, invited, learned, last_start }))
    }

    /// The settings that apply where flags and configuration files are silent.
    pub(crate) fn defaults(&self) -> Settings {
        let listen = self.learned.has_access_list.then(|| addresses::wildcard().to_owned());
        self.settings.clone().or(Settings { listen, ..Settings::default() })
    }

    /// The seeds that add to those of the settings.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = String> {
        let given = self.invited.iter().flat_map(|invited| invited.seeds.iter().cloned());
        given.chain(self.learned.members.iter().map(ToString::to_string))
    }

    /// Adds these flags to the settings, except those that are meant for one run.
    pub(crate) fn remember(&mut self, flags: Settings) {
        let all = flags.or(std::mem::take(&mut self.settings));
        let log = LogSettings::default();
        self.settings = Settings { data: None, recover: None, accept_loss: None, faults: None, log, ..all };
        let Settings { ca, cert, key, http, .. } = &mut self.settings;
        for path in [ca, cert, key, &mut http.tokens].into_iter().flatten() {
            *path = absolute(&path).unwrap_or(path.clone());
        }
    }

    /// Writes `peer.toml`. The caller must hold the directory's lock.
    pub(crate) fn save(&self) -> Result<(), String> {
        let text = || {
            let mut table = toml::Table::try_from(&self.settings)?;
            table.insert(LAST_START_TABLE.to_owned(), toml::Value::try_from(&self.last_start)?);
            table.retain(|_, value| value.as_table().is_none_or(|table| !table.is_empty()));
            if let Some(invited) = &self.invited {
                table.insert(INVITED_TABLE.to_owned(), toml::Value::try_from(invited)?);
            }
            table.insert(LEARNED_TABLE.to_owned(), toml::Value::try_from(&self.learned)?);
            Ok(format!("{HEADER}{table}"))
        };
        let text = text().map_err(|error: toml::ser::Error| format!("cannot save the settings: {error}"))?;
        small_file::replace(&self.data, SETTINGS_FILE, &text)
    }
}

/// A node that is a peer, or becomes one if it gets an access list, with the settings of this start.
#[derive(Clone)]
pub struct PeerStart {
    pub(crate) peer: Peer,
    pub(crate) credentials: Credentials,
    /// The files of a peer that has its own CA.
    pub(crate) files: Option<CredentialFiles>,
    /// Whether it is a peer from the start.
    pub is_peer: bool,
    /// Whether this is its first start as a peer.
    pub is_first: bool,
    /// Whether this start has replaced its cluster's lost access list.
    pub has_new_list: bool,
}

impl PeerStart {
    #[must_use]
    pub fn access_list(&self) -> Option<Arc<Snapshot>> {
        self.credentials.list()
    }

    pub fn set_last_start(&mut self, start: LastStart) {
        self.peer.last_start = start;
    }

    /// Writes the peer's files, and keeps them current until the node stops. Call this once the node is listening, so
    /// that settings with which it cannot start are not remembered.
    pub fn follow(&self, node: &NodeHandle) {
        // With a list, the server keeps these files.
        let issued = self
            .credentials
            .access()
            .filter(|access| self.is_peer && access.list().is_none())
            .map(|access| access.issued());
        if let Some(Err(error)) = issued.map(|issued| save_credentials(&self.peer.data, &issued)) {
            tracing::warn!("{error}");
        }
        let (this, node) = (self.clone(), node.clone());
        let mut saved = this.current(&node).inspect(save);
        async_std::task::spawn(async move {
            while node.is_running() {
                if let Some(new) = this.current(&node)
                    && saved.as_ref().is_none_or(|old| (&old.0.learned, &old.1) != (&new.0.learned, &new.1))
                {
                    saved = async_std::task::spawn_blocking(move || Some(new).inspect(save)).await;
                }
                async_io::Timer::after(SAVE_INTERVAL).await;
            }
        });
    }

    /// The contents that the files should have; `None` unless the node is a peer.
    fn current(&self, node: &NodeHandle) -> Option<(Peer, ClientFile)> {
        let has_access_list = self.credentials.list().is_some();
        let mut peer = (self.is_peer || has_access_list).then(|| self.peer.clone())?;
        let (members, own) = node.member_addresses().unwrap_or_else(|| (peer.learned.members, Vec::new()));
        let files = match &self.files {
            Some(CredentialFiles { ca, certificate, key }) => {
                Some([ca, certificate, key].map(|path| absolute(path).unwrap_or(path.clone())))
            }
            None => {
                self.credentials.access().map(|_| [CA_FILE, CERTIFICATE_FILE, KEY_FILE].map(PathBuf::from))
            }
        };
        // With the members, commands also work while this peer is down.
        let own = Vec::from_iter(own.into_iter().filter(|address| *address != node.local_address()));
        let client = ClientFile::new(&[&[node.local_address()], &members[..], &own].concat(), files);
        let cluster_id = node.cluster().map(|id| id.to_string()).or(peer.learned.cluster_id);
        peer.learned = Learned { has_access_list, cluster_id, members };
        Some((peer, client))
    }
}

fn save((peer, client): &(Peer, ClientFile)) {
    if let Err(error) = peer.save().and_then(|()| client.save(&peer.data)) {
        tracing::warn!("{error}; the next start may need the same flags again");
    }
}
