//! A list of keys that moves to a temporary file once it is large.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use bytes::Bytes;
use tempfile::SpooledTempFile;

pub(crate) struct KeySpool(BufWriter<SpooledTempFile>);

impl KeySpool {
    pub(crate) fn new(memory_bytes_max: usize) -> KeySpool {
        KeySpool(BufWriter::new(SpooledTempFile::new(memory_bytes_max)))
    }

    pub(crate) fn push(&mut self, key: &[u8]) -> io::Result<()> {
        self.0.write_all(&(key.len() as u32).to_le_bytes())?;
        self.0.write_all(key)
    }

    pub(crate) fn into_keys(self) -> io::Result<impl Iterator<Item = io::Result<Bytes>>> {
        let mut reader = BufReader::new(self.0.into_inner()?);
        reader.rewind()?;
        Ok(std::iter::from_fn(move || read_key(&mut reader).transpose()))
    }
}

fn read_key(reader: &mut BufReader<SpooledTempFile>) -> io::Result<Option<Bytes>> {
    if reader.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let mut key = vec![0; u32::from_le_bytes(length) as usize];
    reader.read_exact(&mut key)?;
    Ok(Some(key.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back_in_order_from_memory_and_from_the_file() {
        let keys = Vec::from_iter((0..500).map(|length| Bytes::from(vec![length as u8; length])));
        for (memory_bytes_max, is_in_file) in [(1 << 20, false), (20_000, true)] {
            let mut spool = KeySpool::new(memory_bytes_max);
            keys.iter().for_each(|key| spool.push(key).unwrap());
            assert_eq!(spool.0.get_ref().is_rolled(), is_in_file);
            assert_eq!(spool.into_keys().unwrap().collect::<io::Result<Vec<_>>>().unwrap(), keys);
        }
    }
}
