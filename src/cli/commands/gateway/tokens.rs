//! Applies changes to a gateway's token file.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use starling_http::Gateway;
use starling_http::tokens::Tokens;
use starling_redis::Authenticator;

use super::access_of;
use crate::file_watch::FileWatch;

/// Returns an authenticator that follows a token file, and passes changes on to the HTTP API. As on a node,
/// deleting the file revokes all tokens.
pub(super) fn follow(
    file: PathBuf,
    initial: Tokens,
    http: Option<Arc<Gateway>>,
) -> (Authenticator, FileWatch) {
    let tokens = Arc::new(RwLock::new(initial));
    let shared = Arc::clone(&tokens);
    let watch = FileWatch::start(vec![file.clone()], move || {
        let is_deleted = matches!(file.try_exists(), Ok(false));
        let loaded = if is_deleted { Tokens::default() } else { Tokens::load(&file)? };
        if let Some(http) = &http {
            http.set_tokens(loaded.clone());
        }
        *shared.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        Ok(())
    });
    (
        Box::new(move |token| access_of(&tokens.read().unwrap_or_else(PoisonError::into_inner), None, token)),
        watch,
    )
}
