//! `starling logout`: deletes a login.

use starling_transport::saved_clusters::named_by_environment;

use super::clusters::warn_without_default;
use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::output;

/// Delete this machine's login to a cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Deletes the key and the other files that `starling login` wrote. The cluster still lists the client, until you run \
`starling access revoke NAME` on a peer.

Examples:
  starling logout
  starling logout starling-k3f9a")]
pub(crate) struct LogoutArgs {
    /// A name from `starling cluster list` [env: STARLING_CLUSTER] [default: the default cluster]
    cluster: Option<String>,
}

impl LogoutArgs {
    pub(crate) fn run(self) -> CommandResult {
        let named = self.cluster.or_else(named_by_environment);
        let (saved, name) =
            saved_clusters::edit(|saved| saved.remove_login(named.as_deref())).map_err(Failure::Failed)?;
        output::line(&format!("logged out of cluster {name}"));
        warn_without_default(&saved);
        Ok(())
    }
}
