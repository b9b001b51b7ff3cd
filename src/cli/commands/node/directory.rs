//! Chooses a node's data directory, so that no restart bootstraps an empty cluster by accident.

use std::path::PathBuf;

use starling_node::peer::SETTINGS_FILE;
use starling_node::startup::{Origin, would_bootstrap};
use starling_server::config::Settings;
use starling_transport::authority::peer_directory;

use crate::args::saved_clusters;
use crate::failure::Failure;

const IF_LOST: &str = "If its disk is not mounted, mount it. If its data is lost, run `starling invite --name NAME` on \
                       another peer";

pub(super) fn choose(settings: Settings, origin: &Origin) -> Result<PathBuf, Failure> {
    let (is_told, saved) = (!matches!(origin, Origin::Unstated), saved_clusters::load());
    if let Some(data) = settings.data.clone() {
        // A service's user may have no access to the configuration directory, and has no peer then.
        let saved = saved.unwrap_or_default();
        let peer = saved
            .own_peer()
            .unwrap_or_else(|_| saved.names().find_map(|name| Some(&**saved.peers(name).first()?)));
        return match peer {
            Some(peer) if !is_told && would_bootstrap(&settings) => Err(Failure::Failed(format!(
                "{} has no data, and this machine's peer is in {}. To start that peer, leave out --data. {IF_LOST}. To \
                 start another cluster here, add --new, or --found 1 for a plain node",
                data.display(),
                peer.display()
            ))),
            _ => Ok(data),
        };
    }
    match saved?.own_peer().map_err(Failure::Failed)? {
        Some(peer) if is_told || peer.join(SETTINGS_FILE).exists() => Ok(peer.to_owned()),
        Some(peer) => Err(Failure::Failed(format!(
            "this machine's peer is missing from {}. {IF_LOST}. `starling cluster list` shows any other peers",
            peer.display()
        ))),
        None => {
            let data = peer_directory().map_err(Failure::failed)?;
            (is_told || data.join(SETTINGS_FILE).exists()).then_some(data).ok_or_else(|| {
                Failure::failed(
                    "this machine has no peer yet: use --new to start a cluster, `starling invite` on a peer to join one, or --data DIR",
                )
            })
        }
    }
}
