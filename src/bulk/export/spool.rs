//! Keeps a scan in a temporary file until it has been corrected, for an output that cannot take anything back.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use bytes::Bytes;

use super::entry::Entry;

/// The file has no name, so only this process can read it, and it cannot be left behind.
pub(super) struct Spool(BufWriter<File>);

impl Spool {
    pub(super) fn create(dir: &Path) -> io::Result<Spool> {
        tempfile::tempfile_in(dir).map(|file| Spool(BufWriter::new(file)))
    }

    pub(super) fn push(&mut self, key: &[u8], entry: &Entry) -> io::Result<()> {
        [key, &entry.to_bytes()].into_iter().try_for_each(|part| {
            self.0.write_all(&part.len().to_ne_bytes())?;
            self.0.write_all(part)
        })
    }

    pub(super) fn into_entries(self) -> io::Result<impl Iterator<Item = io::Result<(Bytes, Entry)>>> {
        let mut input = BufReader::new(self.0.into_inner()?);
        input.rewind()?;
        let mut next = move || {
            if input.fill_buf()?.is_empty() {
                return Ok(None);
            }
            Ok(Some((read_part(&mut input)?.into(), Entry::from_bytes(read_part(&mut input)?)?)))
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

fn read_part(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; size_of::<usize>()];
    input.read_exact(&mut length)?;
    let mut part = vec![0; usize::from_ne_bytes(length)];
    input.read_exact(&mut part).map(|()| part)
}
