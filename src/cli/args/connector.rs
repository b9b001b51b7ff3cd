//! Connects clients, and keeps their credentials in step with the certificate files.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_lite::future::block_on;
use starling_client::{Client, ConnectError, ConnectOptions, Credentials, Name};

use crate::file_watch::FileWatch;

/// Creates a command's clients. They follow changes to the certificate files for as long as it exists.
pub(crate) struct Connector {
    pub(crate) options: ConnectOptions,
    pub(super) reloader: Option<CredentialReloader>,
}

pub(super) struct CredentialReloader {
    state: Arc<Mutex<State>>,
    watch: FileWatch,
}

#[derive(Default)]
struct State {
    /// `None` until the files change.
    reloaded: Option<Credentials>,
    clients: Vec<Client>,
}

impl CredentialReloader {
    /// Start this before loading the files for the first time, so that no change is missed.
    pub(super) fn start(ca: PathBuf, cert: PathBuf, key: PathBuf) -> CredentialReloader {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::downgrade(&state);
        let watch = FileWatch::start(vec![ca.clone(), cert.clone(), key.clone()], move || {
            let Some(state) = shared.upgrade() else { return Ok(()) };
            let credentials = Credentials::load(&ca, &cert, &key).map_err(|error| error.to_string())?;
            let mut state = lock(&state);
            for client in &state.clients {
                client.use_credentials(&credentials).map_err(|error| error.to_string())?;
            }
            state.reloaded = Some(credentials);
            Ok(())
        });
        CredentialReloader { state, watch }
    }
}

impl From<ConnectOptions> for Connector {
    fn from(options: ConnectOptions) -> Connector {
        Connector { options, reloader: None }
    }
}

impl Connector {
    pub(crate) fn connect(&self) -> Result<Client, ConnectError> {
        self.connect_with(self.options.clone())
    }

    /// Connects a client that sends every request to one node.
    pub(crate) fn connect_via(&self, node: Name) -> Result<Client, ConnectError> {
        self.connect_with(self.options.clone().via(node))
    }

    /// A flag that reloads the files when it is set; `None` if the credentials are not from files.
    pub(crate) fn reload_request(&self) -> Option<Arc<AtomicBool>> {
        self.reloader.as_ref().map(|reloader| Arc::clone(&reloader.watch.request))
    }

    fn connect_with(&self, mut options: ConnectOptions) -> Result<Client, ConnectError> {
        let Some(reloader) = &self.reloader else { return block_on(Client::connect(options)) };
        // Holding the lock makes a reload wait until it can reach the new client too.
        let mut state = lock(&reloader.state);
        options.credentials = state.reloaded.clone().unwrap_or(options.credentials);
        let client = block_on(Client::connect(options))?;
        state.clients.push(client.clone());
        Ok(client)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
