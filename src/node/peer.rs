//! A *peer* is a node that remembers its settings: one that joined by invitation, or that advertises its machine's
//! addresses. It keeps these files in its data directory:
//!
//! ```text
//! peer.toml    its settings, in the format of a configuration file, and the table [invited]
//! peer.key     its private key, if it was invited
//! peer.pem     its certificate, likewise
//! ca.pem       the certificate of the inviter's CA, or of the development CA
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_server::config::{ConfigError, LogSettings, Settings, load_toml};

pub(crate) const SETTINGS_FILE: &str = "peer.toml";
pub(crate) const KEY_FILE: &str = "peer.key";
pub(crate) const CERTIFICATE_FILE: &str = "peer.pem";
pub(crate) const CA_FILE: &str = "ca.pem";

const INVITED_TABLE: &str = "invited";
const HEADER: &str = "# This peer rewrites these settings at every start. Flags override them, and are remembered too.\n\
                      # To forget a setting, stop the peer and delete its line.\n";

/// The contents of a peer's `peer.toml`.
#[derive(Clone, Debug)]
pub struct Peer {
    pub(crate) data: PathBuf,
    pub(crate) settings: Settings,
    pub invited: Option<Invited>,
}

/// How a peer got its certificate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Invited {
    /// The host name of the machine that has the CA's key.
    pub by: String,
    /// The ids of all invitations that it has accepted, so that a command that names one just starts the node.
    pub(crate) invitations: Vec<String>,
}

impl Peer {
    pub(crate) fn new(data: &Path) -> Peer {
        Peer { data: data.to_owned(), settings: Settings::default(), invited: None }
    }

    /// Returns `None` if the directory is not a peer's.
    pub fn load(data: &Path) -> Result<Option<Peer>, ConfigError> {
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
        Ok(Some(Peer { data: data.to_owned(), settings: table.try_into().map_err(invalid)?, invited }))
    }

    /// The settings that apply where flags and configuration files are silent.
    pub(crate) fn defaults(&self) -> Settings {
        let file = |name| self.invited.as_ref().map(|_| self.data.join(name));
        let files = Settings {
            ca: file(CA_FILE),
            cert: file(CERTIFICATE_FILE),
            key: file(KEY_FILE),
            ..Settings::default()
        };
        self.settings.clone().or(files)
    }

    /// Adds these flags to the settings, except those that are meant for one run.
    pub(crate) fn remember(&mut self, flags: Settings) {
        let all = flags.or(std::mem::take(&mut self.settings));
        let log = LogSettings::default();
        self.settings = Settings { data: None, recover: None, accept_loss: None, faults: None, log, ..all };
        let Settings { ca, cert, key, http, .. } = &mut self.settings;
        for path in [ca, cert, key, &mut http.tokens].into_iter().flatten() {
            *path = std::path::absolute(&path).unwrap_or(path.clone());
        }
    }

    /// Writes `peer.toml`. The caller must hold the directory's lock.
    pub(crate) fn save(&self) -> Result<(), String> {
        let text = || {
            let mut table = toml::Table::try_from(&self.settings)?;
            table.retain(|_, value| value.as_table().is_none_or(|table| !table.is_empty()));
            if let Some(invited) = &self.invited {
                table.insert(INVITED_TABLE.to_owned(), toml::Value::try_from(invited)?);
            }
            Ok(format!("{HEADER}{table}"))
        };
        let text = text().map_err(|error: toml::ser::Error| format!("cannot save the settings: {error}"))?;
        replace_file(&self.data, SETTINGS_FILE, &text)
    }
}

/// Writes a file atomically and durably. Only its owner can read a `.key` file.
pub fn replace_file(folder: &Path, name: &str, text: &str) -> Result<(), String> {
    let (path, draft) = (folder.join(name), folder.join(format!(".{name}.new")));
    let write = || -> io::Result<()> {
        let mode = if name.ends_with(".key") { 0o600 } else { 0o644 };
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        File::open(folder)?.sync_all()
    };
    if fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))
}
