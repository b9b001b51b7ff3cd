//! `starling cluster`: lists the clusters in which this machine has a peer or a login, and switches the default.

use starling_transport::client_file::FILE_NAME;
use starling_transport::saved_clusters::{Purpose, SavedClusters};

use crate::args::saved_clusters;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};

/// List this machine's clusters, and switch the default
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Commands use the default cluster. That is the cluster of this machine's first peer or login, until you switch. If it \
is gone, they fail instead of using another one.

Examples:
  starling cluster list
  starling cluster use starling-k3f9a

  # Use another cluster for one command
  starling get fruit --cluster starling-k3f9a")]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// List the clusters in which this machine has a peer or a login
    List,
    /// Make a cluster the default
    Use {
        /// A name from `starling cluster list`
        name: String,
    },
    /// Forget a cluster's stopped peers, until they start again. Their data and membership stay
    Forget {
        /// A name from `starling cluster list`
        name: String,
    },
}

impl ClusterArgs {
    pub(crate) fn run(self) -> CommandResult {
        match self.what {
            What::List => {
                let saved = saved_clusters::load()?;
                output::line(&table(&saved));
                warn_without_default(&saved);
            }
            What::Use { name } => {
                saved_clusters::edit(|saved| saved.set_default(&name)).map_err(Failure::Failed)?;
                output::line(&format!("{name} is now the default cluster"));
            }
            What::Forget { name } => {
                let (saved, folders) =
                    saved_clusters::edit(|saved| saved.forget(&name)).map_err(Failure::Failed)?;
                for folder in folders {
                    output::line(&format!("forgot {}; nothing was deleted", folder.display()));
                }
                warn_without_default(&saved);
            }
        }
        Ok(())
    }
}

pub(super) fn warn_without_default(saved: &SavedClusters) {
    if let Err(problem) = saved.choose(None, Purpose::Data) {
        eprintln!("warning: {problem}");
    }
}

fn table(saved: &SavedClusters) -> String {
    let mut columns = Columns::new(&["cluster", "default", "as", "directory"]);
    for name in saved.names() {
        let login = saved.login(name).map(|folder| ("client", folder.join(FILE_NAME).exists(), folder));
        let peers =
            saved.peers(name).iter().map(|data| ("peer", saved.has_peer_in(name, data), data.clone()));
        for (kind, exists, folder) in peers.chain(login) {
            let folder = format!("{}{}", folder.display(), if exists { "" } else { " (missing)" });
            columns.row([name, if saved.is_default(name) { "yes" } else { "no" }, kind, &folder]);
        }
    }
    columns.text()
}
