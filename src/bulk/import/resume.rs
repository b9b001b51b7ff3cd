//! The `--resume` file, which records an import's progress.

use std::io::{ErrorKind, Read};
use std::path::Path;

use serde::{Deserialize, Serialize};
use starling_text::to_line;

use super::records::Position;
use crate::Error;

const FILE_BYTES_MAX: u64 = 4 << 10;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The ID of the target cluster.
    pub(super) cluster: String,
    /// Everything before this position has been loaded.
    pub(super) loaded: Position,
}

/// Returns `None` if the file is missing or empty.
pub(super) fn load(path: &Path) -> Result<Option<Saved>, Error> {
    let mut text = Vec::new();
    match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text)) {
        Ok(_) if text.len() < FILE_BYTES_MAX as usize && text.trim_ascii().is_empty() => Ok(None),
        Ok(_) if let Ok(saved) = serde_json::from_slice(&text) => Ok(Some(saved)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(super::unreadable(path, &error)),
        Ok(_) => Err(Error::Failed(format!(
            "{} is not a progress file of this release and would be overwritten; pass a different file to --resume",
            path.display()
        ))),
    }
}

/// Saves the progress atomically.
pub(super) fn save(path: &Path, cluster: &str, loaded: Position) -> std::io::Result<()> {
    let fresh = path.with_added_extension("new");
    std::fs::write(&fresh, to_line(&Saved { cluster: cluster.to_owned(), loaded }) + "\n")?;
    std::fs::rename(&fresh, path)
}
