//! Scripts by SHA-1 digest. Evicting one is harmless: clients answer `NOSCRIPT` by sending it again.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use indexmap::IndexMap;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::interpreter;
use crate::error::{Error, Result};
use crate::limits::{CACHED_SCRIPTS_MAX, SCRIPT_BYTES_MAX};

pub(crate) struct Script {
    pub(crate) digest: String,
    pub(super) source: Bytes,
}

/// Ordered from the least to the most recently used.
#[derive(Default)]
pub(crate) struct ScriptCache(Mutex<IndexMap<String, Arc<Script>>>);

impl ScriptCache {
    pub(crate) fn get(&self, digest: &[u8]) -> Result<Arc<Script>> {
        let mut scripts = self.lock();
        let index = scripts.get_index_of(&String::from_utf8_lossy(digest).to_ascii_lowercase());
        let index = index.ok_or(Error::fixed("NOSCRIPT No matching script. Please use EVAL."))?;
        let last = scripts.len() - 1;
        scripts.move_index(index, last);
        Ok(Arc::clone(&scripts[last]))
    }

    /// Adds a script, if it compiles.
    pub(crate) fn load(&self, source: &Bytes) -> Result<Arc<Script>> {
        if source.len() > SCRIPT_BYTES_MAX {
            return Err(Error::generic(format!("the script is longer than {SCRIPT_BYTES_MAX} bytes")));
        }
        let digest = sha1_hex(source);
        if let Ok(script) = self.get(digest.as_bytes()) {
            return Ok(script);
        }
        let script = Arc::new(Script { digest: digest.clone(), source: source.clone() });
        interpreter::check_syntax(&script)?;
        let mut scripts = self.lock();
        scripts.insert(digest, Arc::clone(&script));
        if scripts.len() > CACHED_SCRIPTS_MAX {
            scripts.shift_remove_index(0);
        }
        Ok(script)
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, IndexMap<String, Arc<Script>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    let digits = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
