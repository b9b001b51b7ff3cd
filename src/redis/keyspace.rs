//! Commands that list keys. They take several requests and are not atomic.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use starling_client::{AtomicEntry, AtomicKey};

use crate::commands::KeyspaceCommand;
use crate::commands::arguments::{ScanOptions, cursor, flush_mode};
use crate::error::{Error, Result};
use crate::glob::Glob;
use crate::key_spool::KeySpool;
use crate::limits::FLUSH_MEMORY_BYTES_MAX;
use crate::resp::Reply;
use crate::session::Session;
use crate::step::ReplyBudget;
use crate::{executor, value};

const PAGE_KEYS: usize = 1_000;
/// Ten times Redis's default, because every page costs a request to the cluster.
const SCAN_COUNT_DEFAULT: usize = 100;

pub(crate) async fn run(session: &Session, command: KeyspaceCommand, arguments: &[Bytes]) -> Result<Reply> {
    let listing = Listing::new(session, Some(session.database));
    match command {
        KeyspaceCommand::Scan => scan(listing, arguments).await,
        KeyspaceCommand::Keys => keys(Listing { glob: Glob::new(arguments[0].clone())?, ..listing }).await,
        KeyspaceCommand::DbSize => Ok(count(listing).await?.values().sum::<usize>().into()),
        KeyspaceCommand::FlushDb => flush(listing, arguments).await,
        KeyspaceCommand::FlushAll => flush(Listing { database: None, ..listing }, arguments).await,
    }
}

pub(crate) async fn count_by_database(session: &Session) -> Result<BTreeMap<u8, usize>> {
    count(Listing::new(session, None)).await
}

/// Pages through the keys that a connection may see.
struct Listing<'a> {
    session: &'a Session,
    /// `None` selects all databases.
    database: Option<u8>,
    glob: Glob,
    /// The key at which the next page starts; `None` after the last page.
    from: Option<Bytes>,
}

struct Listed {
    key: Bytes,
    database: u8,
    name: Bytes,
}

impl Listing<'_> {
    fn new(session: &Session, database: Option<u8>) -> Listing<'_> {
        Listing { session, database, glob: Glob::any(), from: Some(Bytes::new()) }
    }

    /// The key prefixes to list, in order: the intersection of the pattern's prefix with the token's.
    fn prefixes(&self) -> Result<Vec<Bytes>> {
        let wanted = self.session.gateway.namespace.prefixed(&self.glob.literal_prefix());
        let scope = self.session.access()?.scope;
        if scope.contains(&wanted) {
            return Ok(vec![wanted]);
        }
        Ok(scope.prefixes().iter().filter(|prefix| prefix.starts_with(&wanted)).cloned().collect())
    }

    /// Examines up to `limit` keys and returns the matches, so a page may be empty without being the last.
    async fn next_page(&mut self, limit: usize) -> Result<Option<Vec<Listed>>> {
        let Some(from) = self.from.take() else { return Ok(None) };
        let mut prefixes =
            self.prefixes()?.into_iter().filter(|prefix| from < prefix || from.starts_with(prefix));
        let Some(prefix) = prefixes.next() else { return Ok(None) };
        let next_prefix = prefixes.next();
        let gateway = &self.session.gateway;
        let page = gateway.client.list(prefix).from(from).limit(limit).await?;
        // Appending a zero byte gives the next possible key.
        self.from = page.next.map(|last| [&last[..], b"\0"].concat().into()).or(next_prefix);
        let matches = page.keys.into_iter().filter_map(|key| {
            let (database, name) = gateway.namespace.name(&key)?;
            let is_match = self.database.is_none_or(|wanted| wanted == database) && self.glob.matches(&name);
            is_match.then_some(Listed { key, database, name })
        });
        Ok(Some(matches.collect()))
    }
}

async fn type_name(key: AtomicKey) -> Result<&'static str> {
    match key.get().await.map_err(Error::from) {
        Err(error) if error == Error::IS_A_MAP => Ok("map"),
        entry => value::type_name(&entry?),
    }
}

async fn scan(mut listing: Listing<'_>, arguments: &[Bytes]) -> Result<Reply> {
    const UNKNOWN_CURSOR: Error =
        Error::fixed("ERR invalid cursor: it has expired or is from another gateway; start again from 0");
    let cursors = &listing.session.gateway.cursors;
    if let cursor @ 1.. = cursor(&arguments[0])? {
        listing.from = Some(cursors.resolve(cursor).ok_or(UNKNOWN_CURSOR)?);
    }
    let ScanOptions { glob, count, type_name: wanted_type } = ScanOptions::parse(&arguments[1..])?;
    listing.glob = glob;
    let mut page =
        listing.next_page(count.unwrap_or(SCAN_COUNT_DEFAULT).min(PAGE_KEYS)).await?.unwrap_or_default();
    if let Some(wanted) = wanted_type {
        let keys = page.iter().map(|listed| listed.key.clone()).collect();
        let mut types =
            executor::on_each(&listing.session.gateway.client, keys, type_name).await?.into_iter();
        page.retain(|_| types.next() == Some(&wanted));
    }
    let cursor = listing.from.map_or(0, |key| cursors.issue(&key));
    Ok(Reply::array([Reply::text(cursor), Reply::array(page.into_iter().map(|listed| listed.name))]))
}

async fn keys(mut listing: Listing<'_>) -> Result<Reply> {
    let (mut names, mut budget) = (Vec::new(), ReplyBudget::default());
    while let Some(page) = listing.next_page(PAGE_KEYS).await? {
        for listed in page {
            names.push(budget.admit(Ok(listed.name.into()))?);
        }
    }
    Ok(Reply::Array(names))
}

async fn count(mut listing: Listing<'_>) -> Result<BTreeMap<u8, usize>> {
    let mut counts = BTreeMap::new();
    while let Some(page) = listing.next_page(PAGE_KEYS).await? {
        page.iter().for_each(|listed| *counts.entry(listed.database).or_default() += 1);
    }
    Ok(counts)
}

/// Deleting takes far longer than listing, so the keys are listed first, and those created later survive. A listed
/// key is deleted even if it has changed, because an `EXPIRE` would otherwise keep its stale value.
async fn flush(mut listing: Listing<'_>, arguments: &[Bytes]) -> Result<Reply> {
    flush_mode(arguments)?;
    // The keys of other databases have a suffix, which only Redis clients write.
    if matches!(listing.database, None | Some(0)) && listing.prefixes()?.iter().any(Bytes::is_empty) {
        let command = if listing.database.is_some() { "flushdb" } else { "flushall" };
        listing.session.gateway.allowed.check_full_flush(command)?;
    }
    let mut spool = KeySpool::new(FLUSH_MEMORY_BYTES_MAX);
    while let Some(page) = listing.next_page(PAGE_KEYS).await? {
        page.iter().try_for_each(|listed| spool.push(&listed.key)).map_err(spool_error)?;
    }
    let mut keys = spool.into_keys().map_err(spool_error)?.peekable();
    while keys.peek().is_some() {
        let page: io::Result<_> = keys.by_ref().take(PAGE_KEYS).collect();
        let page = page.map_err(|error| spool_error(error).partial())?;
        executor::on_each(&listing.session.gateway.client, page, delete_unless_lease)
            .await
            .map_err(Error::partial)?;
    }
    Ok(Reply::OK)
}

fn spool_error(error: io::Error) -> Error {
    Error::generic(format!(
        "cannot keep the list of keys in {}: {error}; start the gateway with TMPDIR set to a writable directory",
        std::env::temp_dir().display()
    ))
}

/// Deleting a lease would let a second client acquire it while the first still holds it. Maps are skipped too.
async fn delete_unless_lease(key: AtomicKey) -> Result<()> {
    let delete = |entry: &mut AtomicEntry| {
        if !entry.is_lease() {
            entry.delete();
        }
    };
    match key.update(delete).await.map_err(Error::from) {
        Err(error) if error == Error::IS_A_MAP => Ok(()),
        result => result,
    }
}
