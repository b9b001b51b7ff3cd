//! Connects clients, and keeps their credentials in step with the certificate files.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};

use futures_lite::future::block_on;
use starling_client::{
    Client, ClusterId, ConnectError, ConnectOptions, Credentials, MemberView, Name, Phase,
};
use starling_transport::client_file::ClientFile;
use starling_transport::saved_clusters::Choice;

use crate::file_watch::FileWatch;

const SEEDS_MAX: usize = 32;

/// Creates a command's clients. They follow changes to the certificate files for as long as it exists.
pub(crate) struct Connector {
    pub(crate) options: ConnectOptions,
    pub(super) reloader: Option<CredentialReloader>,
    /// The directory in which `starling login` has saved the credentials.
    pub(super) login: Option<PathBuf>,
    pub(super) saved: Option<Choice>,
    /// The cluster of the first client, to which all later ones are limited.
    pub(super) cluster_id: OnceLock<ClusterId>,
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
        Connector { options, reloader: None, login: None, saved: None, cluster_id: OnceLock::new() }
    }
}

impl Connector {
    pub(crate) fn connect(&self) -> Result<Client, ConnectError> {
        let client =
            self.connect_with(self.options.clone()).inspect_err(|error| self.name_other_key(error))?;
        // The saved addresses follow the members, or they would in time all belong to former ones.
        if let Some((folder, Ok(mut file))) =
            self.login.as_ref().map(|folder| (folder, ClientFile::load(folder)))
        {
            file.follow_members(&member_addresses(&client.members()));
            let _ = file.save(folder);
        }
        Ok(client)
    }

    /// Connects a client that sends every request to one node.
    pub(crate) fn connect_via(&self, node: Name) -> Result<Client, ConnectError> {
        self.connect_with(self.options.clone().via(node))
    }

    /// The data directory of the peer whose key is used, if it is a saved cluster's.
    pub(crate) fn peer_directory(&self) -> Option<PathBuf> {
        self.saved.as_ref().filter(|saved| saved.is_peer).map(|saved| saved.folder.clone())
    }

    /// A flag that reloads the files when it is set; `None` if the credentials are not from files.
    pub(crate) fn reload_request(&self) -> Option<Arc<AtomicBool>> {
        self.reloader.as_ref().map(|reloader| Arc::clone(&reloader.watch.request))
    }

    fn connect_with(&self, mut options: ConnectOptions) -> Result<Client, ConnectError> {
        // Holding the lock makes a reload wait until it can reach the new client too.
        let mut state = self.reloader.as_ref().map(|reloader| lock(&reloader.state));
        let mut cluster = options.credentials.cluster().clone();
        cluster.id = cluster.id.or(self.cluster_id.get().copied());
        let reloaded = state.as_ref().and_then(|state| state.reloaded.clone());
        options.credentials = reloaded.unwrap_or(options.credentials).only_for(cluster);
        let client = block_on(Client::connect(options))?;
        if let Some(id) = client.cluster_id() {
            let _ = self.cluster_id.set(id);
        }
        if let Some(state) = &mut state {
            state.clients.push(client.clone());
        }
        Ok(client)
    }

    /// If a cluster has both a login and a peer here, the key of one may be outdated while the other works.
    fn name_other_key(&self, error: &ConnectError) {
        static NAMED: Once = Once::new();
        let Some(Choice { name, is_peer, has_both: true, .. }) = &self.saved else { return };
        let (used, other, command) =
            if *is_peer { ("peer", "login", "cluster forget") } else { ("login", "peer", "logout") };
        if error.is_revoked() || error.to_string().contains("untrusted CA") {
            NAMED.call_once(|| {
                eprintln!(
                    "note: this command uses the key of this machine's {used}. To use that of its {other}, run \
                     `starling {command} {name}`"
                );
            });
        }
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
