//! Defaults for the connection flags, taken from environment variables and then from a saved cluster's `client.toml`.
//!
//! | flag | variable | in `client.toml` |
//! | --- | --- | --- |
//! | `--connect` | `STARLING_CONNECT` | `connect` |
//! | `--lab` | `STARLING_LAB` | `lab` |
//! | `--ca`, `--cert`, `--key` | `STARLING_CA`, `STARLING_CERT`, `STARLING_KEY` | `ca`, `cert`, `key` |
//! | `--cluster` | `STARLING_CLUSTER` | |
//!
//! Settings form two groups: the location (`connect` or `lab`, never both) and the credentials (all three files). Each
//! group is taken as a whole from the first source that sets any part of it. `--cluster` skips the variables.
//! [`SavedClusters`] decides which file applies.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use starling_server::config::load_toml;
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::authority::development_directory;
use starling_transport::client_file::{ClientFile, FILE_NAME};
use starling_transport::saved_clusters::{
    CLUSTER_VARIABLE, Choice, Purpose, SavedClusters, is_running, named_by_environment,
};

use super::saved_clusters;
use crate::failure::Failure;

/// The settings from one source: flags, environment or file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ConnectionSettings {
    pub(super) connect: Addresses,
    pub(super) lab: Option<PathBuf>,
    pub(super) ca: Option<PathBuf>,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
}

/// Addresses, written as a list or as one comma-separated string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "AddressesText")]
pub(super) struct Addresses(pub(super) Vec<String>);

#[derive(Deserialize)]
#[serde(untagged)]
enum AddressesText {
    One(String),
    Several(Vec<String>),
}

impl From<AddressesText> for Addresses {
    fn from(text: AddressesText) -> Addresses {
        let parts = match text {
            AddressesText::One(text) => vec![text],
            AddressesText::Several(texts) => texts,
        };
        let addresses = parts.iter().flat_map(|part| part.split(',')).map(str::trim);
        Addresses(addresses.filter(|address| !address.is_empty()).map(str::to_owned).collect())
    }
}

pub(super) fn lacks_development_ca() -> bool {
    development_directory().is_ok_and(|directory| matches!(directory.try_exists(), Ok(false)))
}

fn one_localhost(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V6(Ipv6Addr::LOCALHOST) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        _ => address,
    }
}

impl ConnectionSettings {
    /// Fills in missing settings from the environment and from a saved cluster, which `cluster` may name. Also returns
    /// that cluster, if the credentials are its own.
    pub(super) fn or_defaults(
        self,
        cluster: Option<String>,
        purpose: Purpose,
    ) -> Result<(ConnectionSettings, Option<Choice>), Failure> {
        let (given, cluster) = match (cluster, named_by_environment()) {
            (Some(name), _) => (self, Some(name)),
            (None, Some(name)) if !self.is_complete() => {
                if ConnectionSettings::of_environment()? != ConnectionSettings::default() {
                    return Err(Failure::Usage(format!(
                        "{CLUSTER_VARIABLE} cannot be combined with STARLING_CONNECT, STARLING_LAB or STARLING_CA"
                    )));
                }
                (self, Some(name))
            }
            (None, _) => (self.or_else(ConnectionSettings::of_environment)?, None),
        };
        if given.is_complete() {
            return Ok((given, None));
        }
        let saved = saved_clusters::load()?;
        let chosen = match saved.choose(cluster.as_deref(), purpose) {
            chosen if cluster.is_some() || given == ConnectionSettings::default() => {
                chosen.map_err(Failure::Failed)?
            }
            // An address alone, or credentials alone, may be meant for a node that the default peer has nothing to do with.
            default => default.unwrap_or_default().filter(|choice| !choice.is_peer || choice.has_both),
        };
        let (settings, chosen) = given.or_saved(chosen)?;
        if settings.has_identity() || settings.lab.is_some() {
            return Ok((settings, chosen));
        }
        let peer = settings.peer_for_address(&saved);
        settings.or_saved(peer.or(chosen))
    }

    /// An address without credentials means the development CA, unless it is in the cluster of one of this machine's peers.
    fn peer_for_address(&self, saved: &SavedClusters) -> Option<Choice> {
        let peers = Vec::from_iter(saved.choices(Purpose::Administration).filter(|choice| choice.is_peer));
        let first = peers.first().filter(|_| self.has_place())?;
        let addresses = self.connect.0.iter().flat_map(|text| complete(text, NODE_PORT).to_socket_addrs());
        let addresses = Vec::from_iter(addresses.flatten().map(one_localhost));
        let knows_address = |peer: &&Choice| {
            let file = ConnectionSettings::of_file(&peer.folder.join(FILE_NAME)).unwrap_or_default();
            // Another node may have the first address, the peer's own, while the peer is stopped.
            let known = file.connect.0.iter().skip(usize::from(!is_running(&peer.folder)));
            known.filter_map(|text| text.parse().ok()).any(|known| addresses.contains(&one_localhost(known)))
        };
        // No running node can trust a CA that does not exist yet.
        peers.iter().find(knows_address).or_else(|| lacks_development_ca().then_some(first)).cloned()
    }

    fn or_saved(self, choice: Option<Choice>) -> Result<(ConnectionSettings, Option<Choice>), Failure> {
        let Some(choice) = choice else { return Ok((self, None)) };
        let has_identity = self.has_identity();
        let settings = self.or_else(|| ConnectionSettings::of_file(&choice.folder.join(FILE_NAME)))?;
        Ok((settings, (!has_identity).then_some(choice)))
    }

    /// Fills in each group of settings (location or credentials) that is unset in `self` from `other`.
    /// `other` is called only if a group is missing.
    fn or_else(
        self,
        other: impl FnOnce() -> Result<ConnectionSettings, Failure>,
    ) -> Result<ConnectionSettings, Failure> {
        let (has_place, has_identity) = (self.has_place(), self.has_identity());
        if self.is_complete() {
            return Ok(self);
        }
        let other = other()?;
        let (connect, lab) = if has_place { (self.connect, None) } else { (other.connect, other.lab) };
        let (ca, cert, key) =
            if has_identity { (self.ca, self.cert, self.key) } else { (other.ca, other.cert, other.key) };
        Ok(ConnectionSettings { connect, lab, ca, cert, key })
    }

    /// A lab supplies its own credentials.
    fn is_complete(&self) -> bool {
        self.lab.is_some() || (self.has_place() && self.has_identity())
    }

    fn has_place(&self) -> bool {
        !self.connect.0.is_empty() || self.lab.is_some()
    }

    fn has_identity(&self) -> bool {
        self.ca.is_some() || self.cert.is_some() || self.key.is_some()
    }

    fn of_environment() -> Result<ConnectionSettings, Failure> {
        let path = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let connect = std::env::var("STARLING_CONNECT").unwrap_or_default();
        let settings = ConnectionSettings {
            connect: AddressesText::One(connect).into(),
            lab: path("STARLING_LAB"),
            ca: path("STARLING_CA"),
            cert: path("STARLING_CERT"),
            key: path("STARLING_KEY"),
        };
        settings
            .checked(["STARLING_CONNECT", "STARLING_LAB", "STARLING_CA", "STARLING_CERT", "STARLING_KEY"], "")
    }

    /// Reads a settings file. Paths in it are relative to the file's directory.
    fn of_file(file: &Path) -> Result<ConnectionSettings, Failure> {
        let settings = match ClientFile::load(&file.with_file_name("")) {
            Ok(saved) => {
                let (connect, ClientFile { ca, cert, key, .. }) = (saved.addresses(), saved);
                ConnectionSettings {
                    connect: AddressesText::Several(connect).into(),
                    lab: None,
                    ca,
                    cert,
                    key,
                }
            }
            Err(_) => load_toml(file).map_err(|error| Failure::Usage(error.to_string()))?,
        };
        let in_directory = |path: Option<PathBuf>| path.map(|path| file.with_file_name("").join(path));
        let settings = ConnectionSettings {
            connect: settings.connect,
            lab: in_directory(settings.lab),
            ca: in_directory(settings.ca),
            cert: in_directory(settings.cert),
            key: in_directory(settings.key),
        };
        settings.checked(["connect", "lab", "ca", "cert", "key"], &format!(" in {}", file.display()))
    }

    /// Rejects settings that are contradictory or incomplete.
    fn checked(self, names: [&str; 5], place: &str) -> Result<ConnectionSettings, Failure> {
        let [connect, lab, ca, cert, key] = names;
        if !self.connect.0.is_empty() && self.lab.is_some() {
            return Err(Failure::Usage(format!("{connect} and {lab}{place} are mutually exclusive")));
        }
        let files = [(&self.ca, ca), (&self.cert, cert), (&self.key, key)];
        match files.iter().find(|(path, _)| path.is_none()) {
            Some((_, missing)) if self.has_identity() => Err(Failure::Usage(format!(
                "{missing} is missing{place}: {ca}, {cert} and {key} must be set together"
            ))),
            _ => Ok(self),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> ConnectionSettings {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn each_group_of_settings_comes_from_the_first_source_that_sets_it() {
        let file = settings("connect = 'a:1, b:2'\nca = 'c'\ncert = 'd'\nkey = 'e'");
        assert_eq!(file.connect.0, ["a:1", "b:2"]);
        let or_file = |first: &str| settings(first).or_else(|| Ok(file.clone())).unwrap();
        assert_eq!(or_file(""), file);
        assert_eq!(or_file("lab = 'l'"), settings("lab = 'l'"));
        assert_eq!(
            or_file("connect = ['x:1']"),
            ConnectionSettings { connect: Addresses(vec!["x:1".into()]), ..file.clone() }
        );
        let identity = settings("ca = '1'\ncert = '2'\nkey = '3'");
        assert_eq!(
            settings("ca = '1'\ncert = '2'\nkey = '3'").or_else(|| Ok(file.clone())).unwrap(),
            ConnectionSettings { connect: file.connect.clone(), ..identity }
        );
    }

    #[test]
    fn incomplete_or_contradictory_sources_are_refused() {
        for (text, reason) in [
            ("connect = 'a:1'\nlab = 'l'", "connect and lab in f are mutually exclusive"),
            ("ca = 'c'\nkey = 'k'", "cert is missing in f"),
        ] {
            let refused = settings(text).checked(["connect", "lab", "ca", "cert", "key"], " in f");
            assert!(matches!(refused, Err(Failure::Usage(message)) if message.contains(reason)), "{text}");
        }
    }
}
