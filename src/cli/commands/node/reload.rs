//! Reloads a running node's configuration, certificates and tokens when their files change. Each
//! valid file takes effect independently, and an invalid one is ignored.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_std::future::timeout;
use futures_lite::future::block_on;
use signal_hook::consts::SIGHUP;
use starling_core::wire::client::NodeSettings;
use starling_http::Gateway;
use starling_http::tokens::Tokens;
use starling_node::credentials;
use starling_server::signals::Signals;
use starling_server::{NodeHandle, Observer};
use starling_transport::pem::holds_private_key;
use xxhash_rust::xxh3::xxh3_64;

use super::loading::{Loaded, Sources};
use super::redis::RedisService;
use crate::expiry::ExpiryWarnings;
use crate::log::{FilterHandle, log_filter};

/// How often the files are polled. A change is applied only after two polls in a row have seen the same
/// contents, so that a file is not loaded while it is still being copied.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often rejected files are retried: a certificate may become valid, or a host name may start to resolve.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Applies changes in the configuration, certificate and token files to the running node.
#[derive(Clone)]
pub(super) struct Reloader(Arc<Mutex<State>>);

struct State {
    sources: Sources,
    at_start: Loaded,
    /// The last valid contents of each file.
    current: Loaded,
    gateway: Arc<Gateway>,
    redis: Option<Arc<RedisService>>,
    errors: Vec<String>,
    log_filter: FilterHandle,
    node: Option<NodeHandle>,
}

impl Reloader {
    /// Starts a thread that watches the files until the process exits.
    pub(super) fn start(
        sources: Sources,
        current: Loaded,
        log_filter: FilterHandle,
        gateway: Arc<Gateway>,
        redis: Option<Arc<RedisService>>,
    ) -> io::Result<Reloader> {
        let at_start = current.clone();
        let state =
            State { sources, at_start, current, gateway, redis, errors: Vec::new(), log_filter, node: None };
        let loaded = state.file_hashes();
        // On a terminal, SIGHUP means that the terminal has closed, so it keeps its default action and
        // terminates the node.
        let hangups = Signals::listen(if io::stderr().is_terminal() { &[] } else { &[SIGHUP] })?;
        let reloader = Reloader(Arc::new(Mutex::new(state)));
        let follower = reloader.clone();
        std::thread::Builder::new()
            .name("starling-reload".to_owned())
            .spawn(move || follower.follow(loaded, hangups))?;
        Ok(reloader)
    }

    fn follow(&self, mut loaded: Vec<Option<u64>>, mut hangups: Signals) {
        let (mut seen, mut loaded_at, mut is_asked) = (loaded.clone(), Instant::now(), false);
        let mut warnings = ExpiryWarnings::default();
        loop {
            let mut state = self.lock();
            let before = std::mem::replace(&mut seen, state.file_hashes());
            let is_retried = !state.errors.is_empty() && loaded_at.elapsed() > RETRY_INTERVAL;
            if is_asked || (seen == before && (seen != loaded || is_retried)) {
                state.reload();
                (loaded, loaded_at) = (seen.clone(), Instant::now());
            }
            warnings.check(state.current.credentials.lifetime(), state.current.config.credentials.is_none());
            drop(state);
            is_asked = block_on(timeout(POLL_INTERVAL, hangups.next())).is_ok();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Reloader {
    fn listening(&mut self, node: NodeHandle) {
        let mut state = self.lock();
        state.node = Some(node);
        state.apply();
    }
}

/// Whether this is a pipe or similar, which was consumed at startup and cannot be read again.
fn is_read_once(path: &Path) -> bool {
    path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir())
}

impl State {
    fn credential_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.current.config.credentials.iter().flat_map(|files| [&files.ca, &files.certificate, &files.key])
    }

    fn file_hashes(&self) -> Vec<Option<u64>> {
        let files = [&self.sources.file, &self.sources.shared_file, &self.current.config.http.tokens]
            .into_iter()
            .flatten()
            .chain(self.credential_files());
        files
            .filter(|file| !is_read_once(file))
            .map(|file| Some(xxh3_64(&std::fs::read(file).ok()?)))
            .collect()
    }

    fn reload(&mut self) {
        let (old, lifetime) = (self.describe(), self.current.credentials.lifetime());
        let mut results = vec![self.reload_config(), self.reload_credentials()];
        self.current.credentials.revoke(self.current.config.revoked.clone());
        if !self.current.config.http.tokens.as_deref().is_some_and(is_read_once) {
            results.push(self.reload_tokens());
        }
        let withheld = |error: String| {
            if holds_private_key(&error) { "a setting contains a private key".to_owned() } else { error }
        };
        self.errors = results.into_iter().filter_map(Result::err).map(withheld).collect();
        self.apply();
        let new = self.describe();
        for (setting, value) in new.values.iter().filter(|(name, value)| old.values.get(*name) != Some(value))
        {
            tracing::info!(setting, value, "setting changed");
        }
        if lifetime != self.current.credentials.lifetime() {
            tracing::info!(until = self.current.credentials.lifetime().end(), "loaded a new certificate");
        }
        for setting in new.pending_restart.iter().filter(|name| !old.pending_restart.contains(name)) {
            tracing::warn!(setting, "setting changed, but takes effect only after a restart");
        }
        for error in new.reload_errors.iter().filter(|error| !old.reload_errors.contains(error)) {
            tracing::warn!("ignoring a changed file: {error}");
        }
    }

    fn reload_config(&mut self) -> Result<(), String> {
        let files = Vec::from_iter(self.sources.file.iter().chain(&self.sources.shared_file));
        if files.is_empty() || files.iter().any(|file| is_read_once(file)) {
            return Ok(());
        }
        let settings = self.sources.merge(self.sources.read_files()?);
        let config = settings.clone().resolve().map_err(|error| error.to_string())?;
        if config.credentials.is_none() && self.current.config.credentials.is_some() {
            return Err(
                "ca, cert and key are missing: switching back to the development CA requires a restart"
                    .to_owned(),
            );
        }
        self.log_filter.reload(log_filter(&config.log.level)?).map_err(|error| error.to_string())?;
        (self.current.settings, self.current.config) = (settings, config);
        Ok(())
    }

    fn reload_credentials(&mut self) -> Result<(), String> {
        if let Some(files) = &self.current.config.credentials
            // A peer's own credentials follow its access list, which others must not replace.
            && self.current.credentials.access().is_none()
            && !self.credential_files().any(|file| is_read_once(file))
        {
            self.current.credentials =
                credentials::check(credentials::load(files)?, Some(files), &self.at_start.config)?;
        }
        Ok(())
    }

    fn reload_tokens(&mut self) -> Result<(), String> {
        let Err(error) = self.current.read_tokens() else { return Ok(()) };
        // Deleting the file is taken as an intent to lock clients out.
        if self.current.config.http.tokens.as_ref().is_some_and(|file| matches!(file.try_exists(), Ok(false)))
        {
            self.current.tokens = Tokens::default();
            return Err(format!("{error}. All tokens are now rejected"));
        }
        Err(format!("{error}. The previous tokens are still accepted"))
    }

    fn apply(&mut self) {
        self.gateway.reconfigure(self.current.for_gateway(self.node.clone()));
        if let Some(redis) = &self.redis {
            redis.reconfigure(&self.current, self.node.as_ref());
        }
        let Some(node) = &self.node else { return };
        self.errors
            .extend(node.set_credentials(&self.current.credentials).err().map(|error| error.to_string()));
        node.reconfigure(&self.current.config, self.describe());
    }

    fn describe(&self) -> NodeSettings {
        let mut values: BTreeMap<String, String> = self.at_start.config.start_settings();
        let changed =
            self.current.config.start_settings().into_iter().filter(|(name, value)| values[name] != *value);
        let own = self.current.settings.changed_own(&self.at_start.settings).map(str::to_owned);
        let pending_restart = own.chain(changed.map(|(name, _)| name)).collect();
        values.extend(self.current.config.live_settings());
        values.insert(
            "ca".to_owned(),
            Vec::from_iter(self.current.credentials.authority_fingerprints()).join(" "),
        );
        values.insert("cert.issuer".to_owned(), self.current.credentials.issuer());
        values.insert("http.tokens".to_owned(), self.current.tokens.fingerprint());
        NodeSettings {
            http_urls: self.gateway.urls(),
            values,
            pending_restart,
            reload_errors: self.errors.clone(),
        }
    }
}
