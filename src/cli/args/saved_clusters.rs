//! This user's [saved clusters](starling_transport::saved_clusters), for commands.

use std::net::SocketAddr;
use std::path::{Path, absolute};

use starling_node::peer::PeerStart;
use starling_transport::authority::config_directory;
use starling_transport::client_file::ClientFile;
use starling_transport::saved_clusters::SavedClusters;

use crate::failure::Failure;

/// A user without a home directory has none.
pub(crate) fn load() -> Result<SavedClusters, Failure> {
    let Ok(directory) = config_directory() else { return Ok(SavedClusters::default()) };
    SavedClusters::load(&directory).map_err(Failure::Failed)
}

pub(crate) fn edit<T>(
    change: impl FnOnce(&mut SavedClusters) -> Result<T, String>,
) -> Result<(SavedClusters, T), String> {
    SavedClusters::edit(&config_directory().map_err(|error| error.to_string())?, change)
}

/// Says how commands reach a cluster that is not the default; `None` for the default.
pub(crate) fn unless_default(saved: &SavedClusters, name: &str) -> Option<String> {
    (!saved.is_default(name)).then(|| {
        format!(
            "{name} is not this machine's default cluster. Add --cluster {name} to one command, or switch with \
             `starling cluster use {name}`"
        )
    })
}

/// Records a peer, and logs how commands reach it.
pub(crate) fn on_peer_started(data: &Path, address: SocketAddr, peer: &PeerStart) {
    let add = |saved: &mut SavedClusters| {
        if peer.has_new_list {
            saved.forget_list(data);
        }
        saved.add_peer(data, peer.access_list().as_ref().map(|current| &current.list), peer.is_first)
    };
    match edit(add) {
        Ok((saved, name)) => match unless_default(&saved, &name) {
            Some(advice) => tracing::warn!("{advice}"),
            None if saved.login(&name).is_some() => tracing::info!(
                "commands such as `starling status` now use this peer. Reads and writes use this machine's login, \
                 until you run `starling logout`"
            ),
            None => tracing::info!("commands such as `starling status` now use this peer"),
        },
        Err(error) => {
            let ClientFile { ca, cert, key, .. } = ClientFile::load(data).unwrap_or_default();
            let flags = [("ca", ca), ("cert", cert), ("key", key)].into_iter().filter_map(|(name, path)| {
                Some(format!(" --{name} {}", shell_words::quote(absolute(data.join(path?)).ok()?.to_str()?)))
            });
            tracing::warn!(
                "{error}. To reach this peer, give commands --connect {address}{}",
                String::from_iter(flags)
            );
        }
    }
}
