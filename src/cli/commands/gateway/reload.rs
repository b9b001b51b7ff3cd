//! Applies changes to a gateway's token file and certificate, so that neither needs a restart.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use signal_hook::consts::SIGHUP;
use starling_client::{Client, Credentials};
use starling_http::Gateway;
use starling_http::tokens::Tokens;
use starling_redis::Authenticator;

use super::access_of;
use crate::args::connection::ConnectionArgs;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Each flag is set by SIGHUP, and cleared by the thread that reloads those files.
pub(super) struct Reloader {
    for_tokens: Arc<AtomicBool>,
    for_credentials: Arc<AtomicBool>,
}

impl Reloader {
    /// From now on, SIGHUP does not terminate the process.
    pub(super) fn new() -> io::Result<Reloader> {
        let reloader = Reloader { for_tokens: Arc::default(), for_credentials: Arc::default() };
        for flag in [&reloader.for_tokens, &reloader.for_credentials] {
            signal_hook::flag::register(SIGHUP, Arc::clone(flag))?;
        }
        Ok(reloader)
    }

    /// Returns an authenticator that follows a token file, and passes changes on to the HTTP API. As on a node,
    /// deleting the file revokes all tokens.
    pub(super) fn tokens(&self, file: PathBuf, initial: Tokens, http: Option<Arc<Gateway>>) -> Authenticator {
        let tokens = Arc::new(RwLock::new(initial));
        let shared = Arc::clone(&tokens);
        on_change(vec![file.clone()], Arc::clone(&self.for_tokens), move || {
            let is_deleted = matches!(file.try_exists(), Ok(false));
            let loaded = if is_deleted { Tokens::default() } else { Tokens::load(&file)? };
            if let Some(http) = &http {
                http.set_tokens(loaded.clone());
            }
            *shared.write().unwrap_or_else(PoisonError::into_inner) = loaded;
            Ok(())
        });
        Box::new(move |token| access_of(&tokens.read().unwrap_or_else(PoisonError::into_inner), token))
    }

    /// Keeps the clients' credentials up to date, if they came from files.
    pub(super) fn credentials(&self, connection: ConnectionArgs, clients: Vec<Client>) {
        let ConnectionArgs { ca: Some(ca), cert: Some(cert), private_key: Some(key), lab: None, .. } =
            connection
        else {
            return;
        };
        on_change(
            vec![ca.clone(), cert.clone(), key.clone()],
            Arc::clone(&self.for_credentials),
            move || {
                let credentials = Credentials::load(&ca, &cert, &key).map_err(|error| error.to_string())?;
                clients
                    .iter()
                    .try_for_each(|client| client.use_credentials(&credentials))
                    .map_err(|error| error.to_string())
            },
        );
    }
}

/// Calls `reload` when it is requested, and whenever the files have changed and then stayed the same for one
/// poll, so that a file is not loaded while it is being copied. A failed reload is retried, because a
/// certificate may become valid later.
fn on_change(
    files: Vec<PathBuf>,
    request: Arc<AtomicBool>,
    reload: impl Fn() -> Result<(), String> + Send + 'static,
) {
    // A pipe was consumed at startup and cannot be read again.
    if !files.iter().all(|file| file.is_file()) {
        return;
    }
    let read = |files: &[PathBuf]| Vec::from_iter(files.iter().map(|file| std::fs::read(file).ok()));
    let mut loaded = read(&files);
    std::thread::spawn(move || {
        let (mut seen, mut rejected) = (loaded.clone(), Vec::new());
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let is_requested = request.swap(false, Ordering::Relaxed);
            let previous = std::mem::replace(&mut seen, read(&files));
            if !is_requested && (seen != previous || seen == loaded) {
                continue;
            }
            match reload() {
                Ok(()) => {
                    tracing::info!(?files, "reloaded");
                    loaded = seen.clone();
                }
                Err(error) if is_requested || seen != rejected => {
                    tracing::warn!("ignoring a changed file: {error}");
                    rejected = seen.clone();
                }
                Err(_) => {}
            }
        }
    });
}
