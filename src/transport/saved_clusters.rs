//! The clusters in which this user has a peer or a login, and which of them a command or `from_login` uses.
//!
//! The first cluster becomes the default, and only the user changes that. The configuration directory holds:
//!
//! ```text
//! clusters.toml   the default, and each cluster's login and peers
//! client.toml     the first login, with its key and certificates; or a file that the user wrote
//! logins/NAME/    each later login
//! peer            from 0.7.0, which had no clusters.toml: a link to the data directory of a peer
//! ```

mod edits;
#[cfg(test)]
#[cfg(unix)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_core::access::KeyId;
use starling_core::id::ClusterId;

pub use self::edits::LOGIN_KEY_FILE;
use crate::certificate::KnownCluster;
use crate::client_file::{ClientFile, FILE_NAME};
use crate::small_file;

/// The environment variable that names a cluster other than the default.
pub const CLUSTER_VARIABLE: &str = "STARLING_CLUSTER";

/// A peer's settings, in its data directory.
pub const PEER_FILE: &str = "peer.toml";

const FILE: &str = "clusters.toml";
const CA_FILE: &str = "ca.pem";

/// The value of [`SavedCluster::login`] for the `client.toml` in the configuration directory itself.
const TOP: &str = ".";

/// The contents of `clusters.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedClusters {
    #[serde(skip)]
    directory: PathBuf,
    /// `None` if there are no clusters, or if the default has been removed.
    default: Option<String>,
    /// By the name that the user sees. That is the cluster's own name, with a number if several clusters have it.
    clusters: BTreeMap<String, SavedCluster>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct SavedCluster {
    /// The name in its nodes' certificates. 0.7.0 did not store it with a login.
    name: Option<String>,
    /// A key with which its access list began. Unlike the name it is unique, and unlike the CA it never changes.
    first_key: Option<KeyId>,
    /// The directory of a `client.toml`, relative to the configuration directory.
    login: Option<PathBuf>,
    /// Data directories, oldest first.
    peers: Vec<PathBuf>,
}

/// Decides whose key is used where a cluster has both a login and a peer on this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Prefers the login, so that a program keeps its role and prefixes when its machine becomes a peer.
    #[default]
    Data,
    /// Prefers the peer.
    Administration,
}

/// A way to connect to a saved cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The name that the user sees.
    pub name: String,
    /// The directory of the `client.toml` to use.
    pub folder: PathBuf,
    pub is_peer: bool,
    /// Whether the cluster has both a login and a peer.
    pub has_both: bool,
    pub known: KnownCluster,
}

/// The value of [`CLUSTER_VARIABLE`].
#[must_use]
pub fn named_by_environment() -> Option<String> {
    let name = std::env::var_os(CLUSTER_VARIABLE).filter(|name| !name.is_empty())?;
    Some(name.to_string_lossy().into_owned())
}

/// Whether a node is running in this directory.
#[must_use]
pub fn is_running(data: &Path) -> bool {
    fs::File::open(data.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

impl SavedClusters {
    /// Reads the clusters of a configuration directory, which need not exist. Writes nothing.
    pub fn load(directory: &Path) -> Result<SavedClusters, String> {
        let path = directory.join(FILE);
        let problem = |why: &dyn std::fmt::Display| format!("cannot use {}: {why}", path.display());
        let mut saved = match small_file::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error: toml::de::Error| problem(&error.message()))?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                SavedClusters::of_link(directory)
            }
            Err(error) => return Err(problem(&error)),
        };
        saved.directory = directory.to_owned();
        saved.adopt_client_file();
        Ok(saved)
    }

    /// The peer that 0.7.0 used.
    fn of_link(directory: &Path) -> SavedClusters {
        let mut saved = SavedClusters::default();
        if let Ok(target) = fs::read_link(directory.join("peer")) {
            let data = directory.join(target);
            let cluster = of_peer(&data).name;
            let name = cluster.clone().unwrap_or_else(|| "peer".to_owned());
            let cluster = SavedCluster { name: cluster, peers: vec![data], ..SavedCluster::default() };
            saved.clusters.insert(name.clone(), cluster);
            saved.default = Some(name);
        }
        saved
    }

    /// Makes a `client.toml` that is not listed yet the default: the user has put it there, or 0.7.0 has. A file that the
    /// user wrote may lead anywhere, so it is listed under its own name.
    fn adopt_client_file(&mut self) {
        let path = self.directory.join(FILE_NAME);
        let sets_nothing = |text: String| text.parse().is_ok_and(|table: toml::Table| table.is_empty());
        if !path.exists() || small_file::read_to_string(&path).is_ok_and(sets_nothing) {
            return;
        }
        let is_login = ClientFile::load(&self.directory).is_ok();
        if let Some((name, cluster)) = self.clusters.iter_mut().find(|(_, cluster)| cluster.is_on_top()) {
            if is_login == (name != FILE_NAME) {
                return;
            }
            cluster.login = None;
        }
        self.drop_empty();
        let name = if is_login {
            let same = read_ca(&self.directory).and_then(|ca| self.with_ca(&ca));
            same.filter(|name| self.login(name).is_none()).unwrap_or_else(|| self.unused_name("login"))
        } else {
            FILE_NAME.to_owned()
        };
        self.clusters.entry(name.clone()).or_default().login = Some(TOP.into());
        self.default = Some(name);
    }

    /// How to connect to the named cluster, or else to the default. `None` if this machine has no cluster at all.
    pub fn choose(&self, name: Option<&str>, purpose: Purpose) -> Result<Option<Choice>, String> {
        let problem = match (name, &self.default) {
            (None, _) if self.clusters.is_empty() => return Ok(None),
            (None, None) => "this machine's default cluster is gone".to_owned(),
            (Some(name), _) if !self.clusters.contains_key(name) => {
                format!("this machine has no cluster named {name:?}")
            }
            (Some(name), _) => return self.choice(name, purpose).map(Some).ok_or_else(|| self.gone(name)),
            (None, Some(name)) => return self.choice(name, purpose).map(Some).ok_or_else(|| self.gone(name)),
        };
        Err(format!("{problem}. {}", self.alternatives()))
    }

    /// A way to connect to each cluster that is not gone, beginning with the default.
    pub fn choices(&self, purpose: Purpose) -> impl Iterator<Item = Choice> {
        let others = self.names().filter(|name| !self.is_default(name));
        self.default.as_deref().into_iter().chain(others).filter_map(move |name| self.choice(name, purpose))
    }

    fn choice(&self, name: &str, purpose: Purpose) -> Option<Choice> {
        let cluster = self.clusters.get(name)?;
        let login = self.login(name).filter(|folder| folder.join(FILE_NAME).exists());
        let peers = Vec::from_iter(cluster.peers.iter().filter(|data| self.has_peer_in(name, data)));
        let running = peers.iter().find(|data| peers.len() > 1 && is_running(data));
        let peer = running.or(peers.first()).map(|data| data.to_path_buf());
        let has_both = login.is_some() && peer.is_some();
        let is_peer = peer.is_some() && (login.is_none() || purpose == Purpose::Administration);
        let folder = if is_peer { peer } else { login }?;
        let stored = of_peer(&folder);
        let known = KnownCluster { name: cluster.name.clone().or(stored.name), id: stored.id };
        Some(Choice { name: name.to_owned(), folder, is_peer, has_both, known })
    }

    /// The data directory of the peer that `starling node` starts: that of the default cluster, or else the only one. It
    /// may be missing. `None` if this machine has no peer.
    pub fn own_peer(&self) -> Result<Option<&Path>, String> {
        let of_default = self.default.as_ref().and_then(|name| self.peers(name).first());
        let all = Vec::from_iter(self.clusters.values().flat_map(|cluster| &cluster.peers));
        match (of_default, &all[..]) {
            (Some(data), _) | (None, &[data]) => Ok(Some(data)),
            (None, []) => Ok(None),
            (None, all) => Err(format!(
                "this machine has several peers, and none is in its default cluster: choose one with --data ({})",
                Vec::from_iter(all.iter().map(|data| data.display().to_string())).join(", ")
            )),
        }
    }

    /// The names that the user sees.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.clusters.keys().map(String::as_str)
    }

    #[must_use]
    pub fn is_default(&self, name: &str) -> bool {
        self.default.as_deref() == Some(name)
    }

    /// The directory of a cluster's login, which may be missing.
    #[must_use]
    pub fn login(&self, name: &str) -> Option<PathBuf> {
        let cluster = self.clusters.get(name)?;
        let folder = cluster.login.as_ref()?;
        Some(if cluster.is_on_top() { self.directory.clone() } else { self.directory.join(folder) })
    }

    /// The data directories of a cluster's peers, which may be missing.
    #[must_use]
    pub fn peers(&self, name: &str) -> &[PathBuf] {
        self.clusters.get(name).map_or(&[], |cluster| &cluster.peers)
    }

    /// Whether a directory still holds a peer of this cluster.
    #[must_use]
    pub fn has_peer_in(&self, name: &str, data: &Path) -> bool {
        data.join(FILE_NAME).exists()
            && self
                .clusters
                .get(name)
                .is_some_and(|cluster| cluster.may_be_named(of_peer(data).name.as_deref()))
    }

    fn gone(&self, name: &str) -> String {
        let folders = self.login(name).into_iter().chain(self.peers(name).iter().cloned());
        format!(
            "{} {name} is gone: its files are missing from {}. Restore them, or run `starling cluster forget {name}`. {}",
            if self.is_default(name) { "this machine's default cluster" } else { "the cluster" },
            Vec::from_iter(folders.map(|folder| folder.display().to_string())).join(" and "),
            self.alternatives()
        )
    }

    fn alternatives(&self) -> String {
        let names = Vec::from_iter(self.choices(Purpose::Data).map(|choice| choice.name));
        let name = match &names[..] {
            [] => return "This machine has no other cluster".to_owned(),
            [name] => name,
            _ => "NAME",
        };
        format!(
            "This machine has: {}. Add --cluster {name} to one command, or switch with `starling cluster use {name}`",
            names.join(", ")
        )
    }

    /// The cluster whose login or peer trusts this CA, which must be the CA of an access list.
    fn with_ca(&self, ca: &str) -> Option<String> {
        let has_ca = |name: &&str| {
            let mut folders = self.login(name).into_iter().chain(self.peers(name).iter().cloned());
            *name != FILE_NAME && folders.any(|folder| read_ca(&folder).as_deref() == Some(ca.trim()))
        };
        self.names().find(has_ca).map(str::to_owned)
    }

    fn unused_name(&self, wanted: &str) -> String {
        // A name is also a directory's, and file systems may ignore case.
        let is_free =
            |name: &String| !self.names().chain([FILE_NAME]).any(|used| used.eq_ignore_ascii_case(name));
        let numbered = (2_u32..).map(|number| format!("{wanted}-{number}"));
        [wanted.to_owned()].into_iter().chain(numbered).find(is_free).unwrap_or_default()
    }

    /// Drops the clusters that have neither a login nor a peer. No other cluster becomes the default in their place.
    fn drop_empty(&mut self) {
        self.clusters.retain(|_, cluster| cluster.login.is_some() || !cluster.peers.is_empty());
        self.default.take_if(|name| !self.clusters.contains_key(name));
    }
}

impl SavedCluster {
    fn is_on_top(&self) -> bool {
        self.login.as_deref() == Some(Path::new(TOP))
    }

    fn may_be_named(&self, name: Option<&str>) -> bool {
        self.name.as_deref().zip(name).is_none_or(|(own, other)| own == other)
    }
}

/// The cluster name and id that the peer in a directory has stored; empty if there is no peer.
fn of_peer(data: &Path) -> KnownCluster {
    let text = small_file::read_to_string(&data.join(PEER_FILE)).unwrap_or_default();
    let settings: toml::Table = text.parse().unwrap_or_default();
    let id = settings.get("learned").and_then(|learned| learned.get("cluster_id")?.as_str());
    KnownCluster {
        name: settings.get("cluster").and_then(toml::Value::as_str).map(str::to_owned),
        id: id.and_then(|hex| u64::from_str_radix(hex, 16).ok()).map(ClusterId),
    }
}

fn read_ca(folder: &Path) -> Option<String> {
    Some(small_file::read_to_string(&folder.join(CA_FILE)).ok()?.trim().to_owned())
}
