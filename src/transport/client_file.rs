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
    /// The host names and forwarded addresses that a user has given. The members do not know them, so they are never replaced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given: Vec<String>,
    /// The members' last known addresses.
    pub connect: Vec<String>,
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl ClientFile {
    #[must_use]
    pub fn new(addresses: &[SocketAddr], files: Option<[PathBuf; 3]>) -> ClientFile {
        let [ca, cert, key] = files.map_or([None, None, None], |files| files.map(Some));
        let connect = addresses.iter().map(ToString::to_string).collect();
        ClientFile { given: Vec::new(), connect, ca, cert, key }
    }

    /// The addresses to try, in order.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let learned = self.connect.iter().filter(|address| !self.given.contains(address));
        self.given.iter().chain(learned).cloned().collect()
    }

    /// Replaces the members' addresses. A loopback address means another machine to a remote client, so it counts only if
    /// the file already has one.
    pub fn follow_members(&mut self, members: &[SocketAddr]) {
        let address_of = |text: &String| text.parse::<SocketAddr>().ok();
        let is_local = self.connect.iter().filter_map(address_of).any(|address| address.ip().is_loopback());
        let usable = members.iter().filter(|address| is_local || !address.ip().is_loopback());
        let usable = Vec::from_iter(usable.map(ToString::to_string));
        if !usable.is_empty() {
            // Starling writes only complete addresses there, so a user has added any other entry.
            let mut added = std::mem::replace(&mut self.connect, usable);
            added.retain(|text| address_of(text).is_none() && !self.given.contains(text));
            self.given.extend(added);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_replace_neither_given_addresses_nor_remote_ones_by_loopback() {
        let mut file: ClientFile =
            toml::from_str("given = ['192.0.2.9:1']\nconnect = ['db.test', '192.0.2.1:1']").unwrap();
        let mut follow = |members: &[&str]| {
            file.follow_members(&Vec::from_iter(members.iter().map(|text| text.parse().unwrap())));
            file.addresses()
        };
        assert_eq!(follow(&["127.0.0.1:1"]), ["192.0.2.9:1", "db.test", "192.0.2.1:1"]);
        assert_eq!(
            follow(&["192.0.2.2:1", "[::1]:1", "192.0.2.9:1"]),
            ["192.0.2.9:1", "db.test", "192.0.2.2:1"]
        );
    }
}
