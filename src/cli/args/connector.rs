//! Connects clients, and keeps their credentials in step with the certificate files.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_lite::future::block_on;
use starling_client::{Client, ConnectError, ConnectOptions, Credentials, MemberView, Name, Phase};
use starling_transport::client_file::ClientFile;

use crate::file_watch::FileWatch;

const SEEDS_MAX: usize = 32;

pub(crate) const LOGIN_KEY_FILE: &str = "login.key";

/// Creates a command's clients. They follow changes to the certificate files for as long as it exists.
pub(crate) struct Connector {
    pub(crate) options: ConnectOptions,
    pub(super) reloader: Option<CredentialReloader>,
    /// The directory in which `starling login` has saved the credentials.
    pub(super) login: Option<PathBuf>,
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
        Connector { options, reloader: None, login: None }
    }
}

impl Connector {
    pub(crate) fn connect(&self) -> Result<Client, ConnectError> {
        let client = self.connect_with(self.options.clone())?;
        // The saved addresses follow the members, or they would in time all belong to former ones.
        if let Some((folder, Ok(file))) = self.login.as_ref().map(|folder| (folder, ClientFile::load(folder)))
            && let addresses = member_addresses(&client.members())
            && !addresses.is_empty()
        {
            let _ = ClientFile { connect: ClientFile::new(&addresses, None).connect, ..file }.save(folder);
        }
        Ok(client)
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

/// The addresses of the current members: first the best one of each, since a client tries them in order.
pub(crate) fn member_addresses(members: &[MemberView]) -> Vec<SocketAddr> {
    let members = members.iter().filter(|member| member.entry.phase < Phase::RETIRED);
    let mut addresses = Vec::from_iter(members.flat_map(|member| member.entry.addresses.iter().enumerate()));
    addresses.sort_by_key(|(rank, _)| *rank);
    addresses.into_iter().map(|(_, address)| *address).take(SEEDS_MAX).collect()
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
