//! `client.toml`, as `starling login` and peers write it: where a cluster is, and the credentials for it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::small_file;

pub const FILE_NAME: &str = "client.toml";

const HEADER: &str = "# Starling rewrites this file when the cluster's addresses change.\n";

/// The paths are relative to the file's directory. Without them, commands use the development CA.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFile {
    pub connect: Vec<String>,
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl ClientFile {
    #[must_use]
    pub fn new(addresses: &[SocketAddr], files: Option<[PathBuf; 3]>) -> ClientFile {
        let [ca, cert, key] = files.map_or([None, None, None], |files| files.map(Some));
        ClientFile { connect: addresses.iter().map(ToString::to_string).collect(), ca, cert, key }
    }

    /// Fails unless Starling has written the file, since a user's own must not be rewritten.
    pub fn load(folder: &Path) -> Result<ClientFile, String> {
        let path = folder.join(FILE_NAME);
        let problem = |why: &dyn std::fmt::Display| format!("cannot use {}: {why}", path.display());
        let text = small_file::read_to_string(&path).map_err(|error| problem(&error))?;
        let text = text.strip_prefix(HEADER).ok_or_else(|| problem(&"`starling login` did not write it"))?;
        toml::from_str(text).map_err(|error| problem(&error.message()))
    }

    pub fn save(&self, folder: &Path) -> Result<(), String> {
        let text = toml::to_string(self).map_err(|error| format!("cannot write {FILE_NAME}: {error}"))?;
        small_file::replace(folder, FILE_NAME, &format!("{HEADER}{text}"))
    }
}
