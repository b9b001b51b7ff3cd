//! A lab's persistent description, stored as `lab.json` in its directory.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_core::ring::Zone;
use starling_scenario::zones::Zones;
use starling_transport::authority::{Authority, AuthorityError, CONFIG_DIR_VARIABLE, development_directory};
use starling_transport::certificate::{Credentials, CredentialsError, KnownCluster};
use starling_transport::identity::Role;
use thiserror::Error;

const FILE: &str = "lab.json";
const LOCK: &str = "lab.lock";

/// Everything needed to restart a lab's cluster and to connect to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LabRecord {
    /// The cluster name in the certificates, unique to each lab. A user's labs share a CA and may reuse each
    /// other's ports, but must not accept each other's nodes.
    pub cluster: String,
    /// Replicas per key at bootstrap.
    pub replicas: u8,
    /// The configuration directory that holds the CA. It overrides the current user's configuration
    /// directory.
    pub config_dir: PathBuf,
    /// The nodes, in order.
    pub nodes: Vec<NodeRecord>,
}

/// The persistent description of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRecord {
    /// The node's name, such as `n1`.
    pub name: String,
    /// The address on which it listens.
    pub address: SocketAddr,
    /// Whether the node joined later, instead of being an initial member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// The zone that the node starts with, if the lab has zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
}

/// An error from opening, starting or contacting a lab.
#[derive(Debug, Error)]
pub enum LabError {
    /// An I/O error on a file or directory.
    #[error("{}: {error}", path.display())]
    File {
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// There is no lab in the directory.
    #[error("there is no lab in {}; start one with `starling lab --dir {}`", .0.display(), .0.display())]
    NoLab(PathBuf),
    /// `lab.json` cannot be parsed.
    #[error("{} is not a valid lab description: {error}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: serde_json::Error,
    },
    /// Another process is already running the lab.
    #[error(
        "a lab is already running in {dir} ({holder}); send it commands with \
         `starling lab --dir {dir} COMMAND`, or stop it with `starling lab --dir {dir} stop`"
    )]
    Running {
        /// The directory.
        dir: String,
        /// The process that runs it.
        holder: String,
    },
    /// The requested options conflict with the existing lab.
    #[error("{0}")]
    Mismatch(String),
    /// The CA could not be loaded or could not issue a certificate.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// The issued credentials could not be loaded.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// A child process failed.
    #[error("{0}")]
    Process(String),
}

/// An exclusive lock on a lab's directory. It is released on drop or when the process exits.
#[derive(Debug)]
pub struct LabLock {
    _file: File,
}

impl LabLock {
    /// Takes the lock. If it is held, the error names the holder.
    pub fn take(dir: &Path) -> Result<LabLock, LabError> {
        let path = dir.join(LOCK);
        let failed = |error| LabError::File { path: path.clone(), error };
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                // The holder is only needed for the message.
                let _ = file.read_to_string(&mut holder);
                let holder = format!("process {}", holder.trim());
                return Err(LabError::Running { dir: dir.display().to_string(), holder });
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let written = file
            .set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| write!(file, "{}", std::process::id()));
        written.map_err(failed)?;
        Ok(LabLock { _file: file })
    }
}

/// The PID of the process that runs the lab in `dir`, or last ran it. For use in messages only.
pub(super) fn holder(dir: &Path) -> Option<String> {
    let holder = fs::read_to_string(dir.join(LOCK)).ok()?;
    Some(holder.trim().to_owned()).filter(|holder| !holder.is_empty())
}

impl LabRecord {
    /// Describes a new lab with nodes n1, n2, ..., which have no ports yet.
    pub fn new(nodes: u16, replicas: u8, zones: &Zones) -> Result<LabRecord, LabError> {
        let random = getrandom::u64()
            .map_err(|error| LabError::Process(format!("cannot generate a random cluster name: {error}")))?;
        let cluster = format!("lab-{:012x}", random >> 16);
        let authority = development_directory()?;
        // The CA is in a subdirectory of the configuration directory.
        let config_dir = authority.parent().unwrap_or(&authority);
        let config_dir = std::path::absolute(config_dir)
            .map_err(|error| LabError::File { path: config_dir.to_owned(), error })?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let nodes = (1..=nodes)
            .map(|number| {
                let name = format!("n{number}");
                NodeRecord { zone: zones.of(&name).cloned(), name, address, joined: false }
            })
            .collect();
        Ok(LabRecord { cluster, replicas, config_dir, nodes })
    }

    /// Whether there is a lab in a directory.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    /// Reads the record of the lab in a directory.
    pub fn load(dir: &Path) -> Result<LabRecord, LabError> {
        let path = dir.join(FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(LabError::NoLab(dir.to_owned()));
            }
            Err(error) => return Err(LabError::File { path, error }),
        };
        serde_json::from_slice(&text).map_err(|error| LabError::Corrupt { path, error })
    }

    /// Writes the record atomically.
    pub fn save(&self, dir: &Path) -> Result<(), LabError> {
        let path = dir.join(FILE);
        let fresh = dir.join("lab.json.new");
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| LabError::Corrupt { path: path.clone(), error })?;
        let written = File::create(&fresh)
            .and_then(|mut file| file.write_all(&text).and_then(|()| file.sync_all()))
            .and_then(|()| fs::rename(&fresh, &path));
        written.map_err(|error| LabError::File { path, error })
    }

    /// The addresses of the nodes.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Where the nodes are.
    #[must_use]
    pub fn zones(&self) -> Zones {
        self.nodes.iter().filter_map(|node| Some((node.name.clone(), node.zone.clone()?))).collect()
    }

    /// The names of the nodes.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.name.clone()).collect()
    }

    /// The number of initial members that have not been replaced by a new node with the same name.
    #[must_use]
    pub fn initial_members(&self) -> usize {
        self.nodes.iter().filter(|node| !node.joined).count()
    }

    pub(super) fn create_missing_authority(&self) -> Result<(), LabError> {
        Authority::load_or_create(&self.config_dir.join("authority"))?;
        Ok(())
    }

    /// Issues admin credentials from the lab's CA, with which a client reaches only this lab.
    pub fn client_credentials(&self) -> Result<Credentials, LabError> {
        self.credentials_named("lab")
    }

    pub(super) fn credentials_named(&self, name: &str) -> Result<Credentials, LabError> {
        let authority = Authority::load(&self.config_dir.join("authority"))?;
        let cluster = KnownCluster { name: Some(self.cluster.clone()), id: None };
        Ok(authority.issue_client(name, Role::Admin)?.credentials()?.only_for(cluster))
    }

    /// The environment variable, and its value, that points the nodes to the lab's CA.
    #[must_use]
    pub fn environment(&self) -> (&'static str, &Path) {
        (CONFIG_DIR_VARIABLE, &self.config_dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_round_trips_and_corruption_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(LabRecord::load(dir.path()), Err(LabError::NoLab(_))));
        let nodes = vec![NodeRecord {
            zone: Zone::new("east").ok(),
            name: "n1".to_owned(),
            address: ([127, 0, 0, 1], 7_000).into(),
            joined: false,
        }];
        let record = LabRecord { cluster: "lab-1".to_owned(), replicas: 3, config_dir: "/c".into(), nodes };
        record.save(dir.path()).unwrap();
        assert_eq!(LabRecord::load(dir.path()).unwrap(), record);
        fs::write(dir.path().join(FILE), "{").unwrap();
        let error = LabRecord::load(dir.path()).unwrap_err().to_string();
        assert!(error.contains("lab.json is not a valid lab description"), "{error}");
    }

    #[test]
    fn second_lab_in_one_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let lock = LabLock::take(dir.path()).unwrap();
        let error = LabLock::take(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        drop(lock);
        LabLock::take(dir.path()).unwrap();
    }
}
