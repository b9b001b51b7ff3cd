//! The peer that commands use when nothing else names a connection. Each peer writes a `client.toml` into its data
//! directory, and the symbolic link `peer` in the configuration directory leads to one of those directories.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};

use starling_node::peer::replace_file;
use starling_server::config::{ADDRESS_DEFAULT, ServerConfig};
use starling_transport::authority::config_directory;

use super::connection_settings::{ConnectionSettings, FILE_NAME};

/// The default peer's data directory, which need not exist.
pub(crate) fn directory() -> Option<PathBuf> {
    Some(config_directory().ok()?.join("peer"))
}

/// Makes a new peer the default, or an old one if the default is not running. Logs how commands reach it.
pub(crate) fn on_peer_started(config: &ServerConfig, address: SocketAddr, is_new: bool) {
    let files = config.credentials.iter();
    let files =
        files.flat_map(|files| [("ca", &files.ca), ("cert", &files.certificate), ("key", &files.key)]);
    let files = Vec::from_iter(
        files.filter_map(|(name, path)| Some((name, absolute(path).ok()?.to_str()?.to_owned()))),
    );
    let mut table =
        toml::Table::from_iter(files.iter().map(|(name, path)| ((*name).to_owned(), path.as_str().into())));
    // With the seeds, commands also work while this peer is down.
    let addresses = Vec::from_iter([address].iter().chain(&config.node.seeds).map(ToString::to_string));
    table.insert("connect".to_owned(), addresses.into());
    let is_default = replace_file(&config.data, FILE_NAME, &table.to_string()).is_ok()
        && link_to(&config.data, is_new) == Some(true)
        && ConnectionSettings::default().or_named().is_ok_and(|named| named == ConnectionSettings::default());
    if is_default {
        return tracing::info!("commands such as `starling status` now use this peer");
    }
    let flags = files.iter().map(|(name, path)| format!(" --{name} {}", shell_words::quote(path)));
    tracing::warn!(
        "commands such as `starling status` do not use this peer by default; give them --connect {address}{}",
        String::from_iter(flags)
    );
}

/// A node that runs with all defaults is the one that commands expect, so it takes over from a peer.
pub(crate) fn on_other_node_started(config: &ServerConfig) {
    if config.credentials.is_none()
        && config.listen.to_string() == ADDRESS_DEFAULT
        && directory().is_some_and(|link| link.is_symlink() && fs::remove_file(link).is_ok())
    {
        tracing::info!("commands such as `starling status` now use this node instead of a peer");
    }
}

/// Returns whether the link now leads to `data`.
fn link_to(data: &Path, replaces: bool) -> Option<bool> {
    let (link, data) = (directory()?, data.canonicalize().ok()?);
    if replaces || !fs::File::open(link.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err()) {
        fs::create_dir_all(link.parent()?).ok()?;
        if link.is_symlink() {
            fs::remove_file(&link).ok()?;
        }
        std::os::unix::fs::symlink(&data, &link).ok()?;
    }
    Some(link.canonicalize().ok()? == data)
}
