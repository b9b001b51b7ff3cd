//! A shared library that opens a data directory, for the test that this is refused.

use std::path::Path;

use starling::disk::{Disk, DiskOptions};

/// Opens `data` in the current directory, and prints the result.
#[allow(unsafe_code, reason = "exports a symbol; there is no unsafe block")]
#[unsafe(no_mangle)]
extern "C" fn open_data_directory() {
    match Disk::open(Path::new("data"), DiskOptions::default(), || {}) {
        Ok(_) => println!("opened"),
        Err(error) => println!("{error}"),
    }
}
