//! `--exit-with-stdin`, which ties a node to the lab that started it.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;

use async_std::channel::Sender;
use starling_core::id::NodeId;
use starling_lab::process::{CLOCK_FILE_VARIABLE, NODE_ID_VARIABLE};
use starling_server::LabTap;

/// Asks the node to stop when stdin reaches EOF. A lab passes a socket as stdin, and the node then also reports its
/// messages there. The lab may also shift the node's clock.
pub(super) fn watch_stdin(stop: Sender<()>) -> Option<LabTap> {
    if let Some(file) = std::env::var_os(CLOCK_FILE_VARIABLE) {
        starling_server::follow_clock_offset(file.into());
    }
    let close = move || {
        let _ = stop.try_send(());
    };
    if let Some(socket) = stdin_socket() {
        return Some(LabTap::start(socket.into(), close));
    }
    std::thread::spawn(move || {
        // Discard any input, and treat an error as EOF.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        close();
    });
    None
}

/// The ID that the lab has chosen for this node, to replay a saved session on the same ring.
pub(super) fn chosen_id() -> Option<NodeId> {
    std::env::var(NODE_ID_VARIABLE).ok()?.parse().ok().map(NodeId)
}

fn stdin_socket() -> Option<OwnedFd> {
    let stdin = File::from(std::io::stdin().as_fd().try_clone_to_owned().ok()?);
    stdin.metadata().ok()?.file_type().is_socket().then(|| stdin.into())
}
