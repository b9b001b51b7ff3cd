//! Defaults for the connection flags, taken from environment variables and then from `client.toml`.
//!
//! | flag | variable | in `client.toml` |
//! | --- | --- | --- |
//! | `--connect` | `STARLING_CONNECT` | `connect` |
//! | `--lab` | `STARLING_LAB` | `lab` |
//! | `--ca`, `--cert`, `--key` | `STARLING_CA`, `STARLING_CERT`, `STARLING_KEY` | `ca`, `cert`, `key` |
//!
//! The file is in the configuration directory. Settings form two groups: the location (`connect` or `lab`,
//! never both) and the credentials (all three files). Each group is taken as a whole from the first source
//! that sets any part of it. If no source sets anything, the [default peer](super::default_peer) is used.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use starling_server::config::{ConfigError, load_toml};
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::authority::{config_directory, development_directory};
use starling_transport::client_file::FILE_NAME;

use super::default_peer;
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

impl ConnectionSettings {
    /// Fills in missing settings from the environment, the file and the default peer.
    pub(super) fn or_defaults(self) -> Result<ConnectionSettings, Failure> {
        let named = self.or_named()?;
        let Some(data) = default_peer::link().filter(|_| !named.has_identity() && named.lab.is_none()) else {
            return Ok(named);
        };
        let peer = ConnectionSettings::of_file(&data.join(FILE_NAME))?;
        // An address alone means the development CA, unless it is one of the peer's cluster. Another node may have the
        // first address, the peer's own, while it is stopped. No running node can trust a CA that does not exist yet.
        let localhost = |address: SocketAddr| match address.ip() {
            IpAddr::V6(Ipv6Addr::LOCALHOST) => (Ipv4Addr::LOCALHOST, address.port()).into(),
            _ => address,
        };
        let known = peer.connect.0.iter().skip(usize::from(!default_peer::is_running(&data)));
        let known = Vec::from_iter(known.filter_map(|text| text.parse().ok()).map(localhost));
        let mut addresses =
            named.connect.0.iter().flat_map(|text| complete(text, NODE_PORT).to_socket_addrs()).flatten();
        if !named.has_place()
            || lacks_development_ca()
            || (peer.has_identity() && addresses.any(|address| known.contains(&localhost(address))))
        {
            return named.or_else(|| Ok(peer));
        }
        Ok(named)
    }

    /// Fills in missing settings from the environment, then from the file.
    pub(super) fn or_named(self) -> Result<ConnectionSettings, Failure> {
        let settings = self.or_else(ConnectionSettings::of_environment)?;
        settings.or_else(|| match config_directory() {
            Ok(directory) => ConnectionSettings::of_file(&directory.join(FILE_NAME)),
            Err(_) => Ok(ConnectionSettings::default()),
        })
    }

    /// Fills in each group of settings (location or credentials) that is unset in `self` from `other`.
    /// `other` is called only if a group is missing.
    fn or_else(
        self,
        other: impl FnOnce() -> Result<ConnectionSettings, Failure>,
    ) -> Result<ConnectionSettings, Failure> {
        let (has_place, has_identity) = (self.has_place(), self.has_identity());
        // A lab supplies its own credentials.
        if self.lab.is_some() || (has_place && has_identity) {
            return Ok(self);
        }
        let other = other()?;
        let (connect, lab) = if has_place { (self.connect, None) } else { (other.connect, other.lab) };
        let (ca, cert, key) =
            if has_identity { (self.ca, self.cert, self.key) } else { (other.ca, other.cert, other.key) };
        Ok(ConnectionSettings { connect, lab, ca, cert, key })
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
        let settings: ConnectionSettings = match load_toml(file) {
            Err(ConfigError::File { error, .. })
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(ConnectionSettings::default());
            }
            settings => settings.map_err(|error| Failure::Usage(error.to_string()))?,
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
