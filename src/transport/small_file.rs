//! Reads files that are held in memory as a whole, such as settings and certificates. The size limit makes a wrong
//! path, such as that of a dump or a device, fail quickly.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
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
