//! The secret that lets a restarted node reset the QUIC connections that peers still have to its previous
//! process. It is stored in `DIR/reset`.
//!
//! See [`transport::closed_connections`](starling_transport::closed_connections). The secret is not part of the
//! node's durable state. If it is lost or corrupt, a new one is created, and peers of the previous process
//! wait for their idle timeouts instead.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use starling_transport::ResetSecret;

/// Loads the secret from the directory, which the caller has locked, or creates one. Returns `None` if it
/// cannot be stored.
pub(super) fn load_or_create(data: &Path) -> Option<ResetSecret> {
    let path = data.join("reset");
    if let Some(stored) = fs::read(&path).ok().and_then(|bytes| bytes.try_into().ok()) {
        return Some(ResetSecret::new(stored));
    }
    create(&path)
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "cannot create the connection reset secret"))
        .ok()
}

fn create(path: &Path) -> io::Result<ResetSecret> {
    let mut secret = [0; ResetSecret::BYTES];
    getrandom::fill(&mut secret).map_err(|error| io::Error::other(error.to_string()))?;
    let temporary = path.with_extension("new");
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&temporary)?;
    file.write_all(&secret)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    Ok(ResetSecret::new(secret))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn secret_persists_with_mode_0600_and_is_replaced_when_corrupt() {
        let folder = tempfile::tempdir().unwrap();
        let first = load_or_create(folder.path()).unwrap();
        assert_eq!(load_or_create(folder.path()).as_ref(), Some(&first));
        let mode = fs::metadata(folder.path().join("reset")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        fs::write(folder.path().join("reset"), "torn").unwrap();
        let second = load_or_create(folder.path()).unwrap();
        assert_ne!(second, first);
        assert_eq!(load_or_create(folder.path()), Some(second));
    }
}
