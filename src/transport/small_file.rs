//! Reads and writes files that are held in memory as a whole, such as settings and certificates. The size limit makes a
//! wrong path, such as that of a dump or a device, fail quickly.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::path::Path;

const BYTES_MAX: usize = 16 << 20;

pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > BYTES_MAX {
        let why = format!("the file exceeds the limit of {} MiB; check its path", BYTES_MAX >> 20);
        return Err(Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

pub fn read_to_string(path: &Path) -> Result<String> {
    std::io::read_to_string(&read(path)?[..])
}

/// Writes a file atomically and durably, unless it already has this text. On Unix only its owner can read it, unless it
/// is a certificate. The error names the file.
pub fn replace(folder: &Path, name: &str, text: &str) -> std::result::Result<(), String> {
    let (path, draft) = (folder.join(name), folder.join(format!(".{name}.new")));
    let write = || {
        let mut options = File::options();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(
            &mut options,
            if name.ends_with(".pem") { 0o644 } else { 0o600 },
        );
        let mut file = options.write(true).create(true).truncate(true).open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&draft, &path)?;
        // On Windows, `File::open` fails on a directory.
        if cfg!(windows) { Ok(()) } else { File::open(folder)?.sync_all() }
    };
    if read(&path).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))
}
