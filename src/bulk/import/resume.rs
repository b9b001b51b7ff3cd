//! The `--resume` file, which records an import's progress and identifies the import.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use starling_text::to_line;

use super::window::TextPosition;
use crate::Error;

/// The settings that must match, in addition to the text itself, for an import to be resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// The ID of the target cluster.
    pub(super) cluster: String,
    /// How the text was parsed.
    pub(super) reading: String,
}

/// The contents of the resume file.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    /// The number of bytes loaded, counted after decoding and without a byte-order mark.
    position: u64,
    /// The number of lines in those bytes.
    lines: u64,
    /// The xxh3 hash of those bytes.
    digest: u64,
    #[serde(flatten)]
    identity: Identity,
}

/// The progress of an earlier import.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PreviousImport {
    /// There was no earlier import.
    None,
    /// An earlier import loaded everything before this position.
    Reached(TextPosition),
    /// The file cannot be used for this import, for the given reason.
    Unusable(&'static str),
}

/// Loads the progress of an earlier import.
pub(super) fn load(path: &Path, identity: &Identity) -> Result<PreviousImport, Error> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(PreviousImport::None),
        // A file that is not UTF-8 is not a progress file. The placeholder fails to parse below, which
        // rejects it.
        Err(error) if error.kind() == ErrorKind::InvalidData => String::from("?"),
        Err(error) => return Err(Error::Failed(format!("cannot read {}: {error}", path.display()))),
    };
    if text.trim().is_empty() {
        return Ok(PreviousImport::None);
    }
    // Earlier releases stored only an offset. Such a file cannot be used, because it does not identify the
    // input, and because those releases advanced the offset past malformed lines.
    if text.trim().parse::<u64>().is_ok() {
        return Ok(PreviousImport::Unusable(
            "it was written by an earlier release and does not identify its input file",
        ));
    }
    match serde_json::from_str::<Content>(&text) {
        Ok(content) if content.identity.cluster != identity.cluster => {
            Ok(PreviousImport::Unusable("it belongs to an import into a different cluster"))
        }
        Ok(content) if content.identity.reading != identity.reading => Ok(PreviousImport::Unusable(
            "it belongs to a different input file, or to an import with different format options",
        )),
        Ok(Content { position, lines, digest, .. }) => {
            Ok(PreviousImport::Reached(TextPosition { position, lines, digest }))
        }
        Err(_) => Err(Error::Failed(format!(
            "{} is not an import progress file and would be overwritten; pass a different file to --resume",
            path.display()
        ))),
    }
}

/// Saves the progress of an import atomically.
pub(super) fn save(path: &Path, place: TextPosition, identity: &Identity) -> std::io::Result<()> {
    let TextPosition { position, lines, digest } = place;
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    let fresh = PathBuf::from(fresh);
    std::fs::write(&fresh, to_line(&Content { position, lines, digest, identity: identity.clone() }) + "\n")?;
    std::fs::rename(&fresh, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_import_is_resumed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress");
        let identity = |cluster: &str, reading: &str| Identity {
            cluster: cluster.to_owned(),
            reading: reading.to_owned(),
        };
        let mine = identity("c", "tsv");
        assert_eq!(load(&path, &mine), Ok(PreviousImport::None));
        let place = TextPosition { position: 8, lines: 2, digest: u64::MAX };
        save(&path, place, &mine).unwrap();
        assert_eq!(load(&path, &mine), Ok(PreviousImport::Reached(place)));
        assert!(
            matches!(load(&path, &identity("d", "tsv")), Ok(PreviousImport::Unusable(why)) if why.contains("cluster"))
        );
        assert!(matches!(load(&path, &identity("c", "csv")), Ok(PreviousImport::Unusable(_))));
        std::fs::write(&path, "8\n").unwrap();
        assert!(
            matches!(load(&path, &mine), Ok(PreviousImport::Unusable(why)) if why.contains("earlier release"))
        );
        std::fs::write(&path, "").unwrap();
        assert_eq!(load(&path, &mine), Ok(PreviousImport::None));
        for data in [&b"a\t1\n"[..], b"\xff\xfe"] {
            std::fs::write(&path, data).unwrap();
            assert!(matches!(load(&path, &mine), Err(Error::Failed(why)) if why.contains("overwritten")));
        }
    }
}
