//! Chooses a node's data directory, so that no restart bootstraps an empty cluster by accident.

use std::path::PathBuf;

use starling_node::peer::SETTINGS_FILE;
use starling_node::startup::{Origin, would_bootstrap};
use starling_server::config::Settings;
use starling_transport::authority::peer_directory;

use crate::args::default_peer;
use crate::failure::Failure;

const IF_LOST: &str = "If its disk is not mounted, mount it. If its data is lost, run `starling invite --name NAME` on \
                       another peer";

pub(super) fn choose(settings: Settings, origin: &Origin) -> Result<PathBuf, Failure> {
    let (is_told, peer) = (!matches!(origin, Origin::Unstated), default_peer::directory());
    match (settings.data.clone(), peer) {
        (Some(data), Some(peer)) if !is_told && would_bootstrap(&settings) => Err(Failure::Failed(format!(
            "{} has no data, and this machine's peer is in {}. To start that peer, leave out --data. {IF_LOST}. To \
             start another cluster here, add --new, or --found 1 for a plain node",
            data.display(),
            peer.display()
        ))),
        (Some(data), _) => Ok(data),
        (None, Some(peer)) if is_told || peer.join(SETTINGS_FILE).exists() => Ok(peer),
        (None, Some(peer)) => {
            Err(Failure::Failed(format!("this machine's peer is missing from {}. {IF_LOST}", peer.display())))
        }
        (None, None) => {
            let data = peer_directory().map_err(Failure::failed)?;
            (is_told || data.join(SETTINGS_FILE).exists()).then_some(data).ok_or_else(|| {
                Failure::failed(
                    "this machine has no peer yet: use --new to start a cluster, --invite TEXT to join one, or --data DIR",
                )
            })
        }
    }
}
