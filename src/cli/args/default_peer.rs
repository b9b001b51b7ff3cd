//! The peer that commands use when nothing else names a connection. Each peer writes a `client.toml` into its data
//! directory, and the symbolic link `peer` in the configuration directory leads to one of those directories.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf, absolute};

use starling_transport::authority::config_directory;
use starling_transport::client_file::ClientFile;

use super::connection_settings::ConnectionSettings;

/// The link to the default peer's data directory. Neither need exist.
pub(crate) fn link() -> Option<PathBuf> {
    Some(config_directory().ok()?.join("peer"))
}

/// Where the link leads, if there is one. The directory may be gone.
pub(crate) fn directory() -> Option<PathBuf> {
    let link = link()?;
    Some(link.with_file_name("").join(fs::read_link(&link).ok()?))
}

/// Whether a node is running in this directory.
pub(crate) fn is_running(data: &Path) -> bool {
    fs::File::open(data.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

/// Makes a new peer the default, or an old one if the default is not running. Logs how commands reach it.
pub(crate) fn on_peer_started(data: &Path, address: SocketAddr, is_new: bool) {
    let is_default = link_to(data, is_new) == Some(true)
        && ConnectionSettings::default().or_named().is_ok_and(|named| named == ConnectionSettings::default());
    if is_default {
        return tracing::info!("commands such as `starling status` now use this peer");
    }
    let ClientFile { ca, cert, key, .. } = ClientFile::load(data).unwrap_or_default();
    let flags = [("ca", ca), ("cert", cert), ("key", key)].into_iter().filter_map(|(name, path)| {
        Some(format!(" --{name} {}", shell_words::quote(absolute(data.join(path?)).ok()?.to_str()?)))
    });
    tracing::warn!(
        "commands such as `starling status` do not use this peer by default; give them --connect {address}{}",
        String::from_iter(flags)
    );
}

/// Returns whether the link now leads to `data`. Unless it `replaces` any, it leaves a running peer the default.
pub(crate) fn link_to(data: &Path, replaces: bool) -> Option<bool> {
    let (link, data) = (link()?, data.canonicalize().ok()?);
    if replaces || !is_running(&link) {
        // The link also guards against an accidental bootstrap, so it must never be missing.
        let draft = link.with_file_name(format!(".peer.{}", std::process::id()));
        fs::create_dir_all(link.parent()?).ok()?;
        std::os::unix::fs::symlink(&data, &draft).ok()?;
        fs::rename(&draft, &link).inspect_err(|_| _ = fs::remove_file(&draft)).ok()?;
    }
    Some(link.canonicalize().ok()? == data)
}
