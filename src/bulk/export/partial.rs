//! The files of an unfinished export: `FILE.partial` has its lines, and `FILE.partial.cursor` says which transactions it
//! has to account for.

use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use memchr::memrchr;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use starling_client::TrackerState;
use starling_core::codec;
use starling_text::Text;
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Kind};
use crate::files;

/// The fields of a line that are needed to resume or correct an export.
#[derive(Deserialize)]
struct KeyJson {
    key: Text,
    #[serde(default)]
    values: Vec<IgnoredAny>,
    fields: Option<IgnoredAny>,
}

/// The chunk size for reading the file backwards to find its last line.
const TAIL_BYTES: u64 = 1 << 20;

/// The contents of the cursor file. They stay valid for all lines that are written later.
#[derive(Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The key after which the export began.
    pub(super) after: Option<Bytes>,
    pub(super) tracker: TrackerState,
}

impl Cursor {
    fn path(partial: &Path) -> PathBuf {
        partial.with_added_extension("cursor")
    }

    /// `None` if the file is missing or corrupt.
    pub(super) fn load(partial: &Path) -> Option<Cursor> {
        let bytes = std::fs::read(Cursor::path(partial)).ok()?;
        let (body, _) =
            bytes.split_last_chunk().filter(|(body, sum)| xxh3_64(body).to_le_bytes() == **sum)?;
        codec::decode(body).ok()
    }

    pub(super) fn save(&self, partial: &Path) -> io::Result<()> {
        let (path, mut bytes) = (Cursor::path(partial), codec::encode(self));
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        let mut file = open(&files::partial(&path), true)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        files::complete(&path)
    }

    pub(super) fn remove(partial: &Path) {
        let path = Cursor::path(partial);
        for path in [files::partial(&path), path] {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Creates an empty partial file. A crash must not leave an earlier export's lines with this one's cursor.
pub(super) fn create(partial: &Path) -> io::Result<File> {
    Cursor::remove(partial);
    let file = open(partial, true)?;
    file.sync_all().map(|()| file)
}

/// Returns the lines of the partial file, and an empty file in its place.
pub(super) fn rewrite(
    partial: &Path,
) -> io::Result<(impl Iterator<Item = io::Result<(Bytes, Entry)>> + use<>, File)> {
    let lines = BufReader::new(File::open(partial)?).split(b'\n').map(|line| {
        let mut line = line?;
        let KeyJson { key, values, fields } = serde_json::from_slice(&line)?;
        line.push(b'\n');
        let kind = if values.len() > 1 && fields.is_none() { Kind::Siblings } else { Kind::Single };
        Ok((key.into_bytes().map_err(io::Error::other)?, Entry { kind, text: line.into() }))
    });
    std::fs::remove_file(partial)?;
    Ok((lines, open(partial, true)?))
}

/// Opens or creates the partial file, which only its owner may read.
fn open(partial: &Path, truncate: bool) -> io::Result<File> {
    let file =
        File::options().read(true).write(true).create(true).truncate(truncate).mode(0o600).open(partial)?;
    // An existing file may have a wider mode. Some file systems have no modes, and refuse the change.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// Reopens the partial file of a failed export and truncates it after its last complete line. Also returns
/// the key on that line.
pub(super) fn reopen(partial: &Path) -> io::Result<(File, Option<Bytes>)> {
    let mut file = open(partial, false)?;
    let (mut begin, mut tail) = (file.metadata()?.len(), Vec::new());
    loop {
        let end = memrchr(b'\n', &tail);
        let start = end.and_then(|end| memrchr(b'\n', &tail[..end])).map(|before| before + 1);
        if let (Some(end), Some(start)) = (end, start.or((begin == 0).then_some(0))) {
            file.set_len(begin + end as u64 + 1)?;
            file.seek(SeekFrom::End(0))?;
            let line: KeyJson = serde_json::from_slice(&tail[start..end])?;
            return line.key.into_bytes().map(|key| (file, Some(key))).map_err(io::Error::other);
        }
        if begin == 0 {
            file.set_len(0)?;
            file.rewind()?;
            return Ok((file, None));
        }
        let from = begin.saturating_sub(TAIL_BYTES);
        let mut earlier = vec![0; (begin - from) as usize];
        file.seek(SeekFrom::Start(from))?;
        file.read_exact(&mut earlier)?;
        earlier.append(&mut tail);
        (begin, tail) = (from, earlier);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_resumes_after_its_last_complete_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all.partial");
        let long = "x".repeat(TAIL_BYTES as usize);
        let whole = format!(
            "{{\"key\":\"a\",\"value\":\"1\"}}\n{{\"key\":{{\"base64\":\"/w==\"}},\"value\":\"{long}\"}}\n"
        );
        for (text, kept, last) in [
            ("", "", None),
            ("{\"key\":", "", None),
            (&whole, &whole, Some(&[0xff][..])),
            (&format!("{whole}{{\"key\":\"c\",\"val"), &whole, Some(&[0xff])),
            (&whole[..24], &whole[..24], Some(b"a")),
        ] {
            std::fs::write(&path, text).unwrap();
            let (mut file, key) = reopen(&path).unwrap();
            assert_eq!(key.as_deref(), last);
            file.write_all(b"more").unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{kept}more"));
        }
    }
}
