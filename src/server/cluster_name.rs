//! Checks that the data directory belongs to the cluster named in the node's certificate. The name is stored
//! in `DIR/cluster`.
//!
//! Nodes also compare cluster ids when they connect, but the name is checked earlier: if the wrong directory
//! is mounted, the node must not serve one cluster's data under another cluster's certificate.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use thiserror::Error;

/// Why a data directory cannot be used with this certificate. Nothing was changed.
#[derive(Debug, Error)]
pub enum ClusterNameError {
    /// The directory holds another cluster's data.
    #[error(
        "the data directory {} belongs to cluster {found}, not to {wanted}: start the node with --cluster \
         {found}, or use a different directory", path.display()
    )]
    AnotherCluster {
        path: PathBuf,
        /// The name stored in the directory.
        found: String,
        /// The name in the node's certificate.
        wanted: String,
    },
    /// The name file cannot be read or written.
    #[error("{}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
}

/// Compares `cluster` with the name stored in the directory, or stores it on the first start. The caller must
/// hold the directory's lock.
pub(super) fn check(data: &Path, cluster: &str) -> Result<(), ClusterNameError> {
    let path = data.join("cluster");
    match fs::read_to_string(&path) {
        Ok(found) if found.trim_end() == cluster => Ok(()),
        Ok(found) => Err(ClusterNameError::AnotherCluster {
            path: data.to_owned(),
            found: found.trim_end().to_owned(),
            wanted: cluster.to_owned(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write(&path, cluster).map_err(|error| ClusterNameError::File { path, error })
        }
        Err(error) => Err(ClusterNameError::File { path, error }),
    }
}

fn write(path: &Path, cluster: &str) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    writeln!(file, "{cluster}")?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_rejects_a_changed_cluster_name() {
        let folder = tempfile::tempdir().unwrap();
        check(folder.path(), "prod").unwrap();
        check(folder.path(), "prod").unwrap();
        let error = check(folder.path(), "test").unwrap_err().to_string();
        assert!(
            error.contains("belongs to cluster prod, not to test: start the node with --cluster prod"),
            "{error}"
        );
        check(folder.path(), "prod").unwrap();
    }
}
