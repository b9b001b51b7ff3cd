//! Reads a value from a file or a stream.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use starling_core::wire::frame::CLIENT_REQUEST_BYTES_MAX;

/// Reads a value from a file.
pub fn read_file(file: &Path) -> Result<Bytes, String> {
    let name = file.display().to_string();
    let content = File::open(file).map_err(|error| format!("cannot open {name}: {error}"))?;
    read_value(content, &name)
}

/// Reads a value to EOF. Fails if it exceeds the maximum request size.
pub fn read_value(from: impl Read, name: &str) -> Result<Bytes, String> {
    let mut value = Vec::new();
    from.take(CLIENT_REQUEST_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| format!("cannot read {name}: {error}"))?;
    if value.len() > CLIENT_REQUEST_BYTES_MAX {
        return Err(format!(
            "{name} is too large for a value: requests are limited to {CLIENT_REQUEST_BYTES_MAX} bytes"
        ));
    }
    Ok(Bytes::from(value))
}
