//! Commands that list keys or move a value between keys. They take several requests and are not atomic.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use starling_client::{AtomicEntry, WriteError};

use crate::commands::arguments::{ScanOptions, cursor, flush_mode};
use crate::commands::{Action, KeyspaceCommand};
use crate::error::{Error, Result};
use crate::executor::{self, ReplyBudget, Step};
use crate::glob::Glob;
use crate::key_spool::KeySpool;
use crate::limits::FLUSH_MEMORY_BYTES_MAX;
use crate::resp::Reply;
use crate::session::Session;
use crate::{Gateway, value};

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
        KeyspaceCommand::Rename => rename(session, &arguments[0], &arguments[1]).await,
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

/// Applies an action to each key, and returns the replies. Skips maps, whose reply is `map`.
async fn apply(gateway: &Gateway, keys: Vec<Bytes>, action: Action) -> Result<Vec<Reply>> {
    let steps = keys.into_iter().map(|key| (key, vec![Step::Command(action, Vec::new())])).collect();
    let results = executor::run_each(gateway, steps, &ReplyBudget::default()).await;
    let skip_map = |error| if error == Error::IS_A_MAP { Ok(Reply::text("map")) } else { Err(error) };
    results.into_iter().flatten().map(|result| result.or_else(skip_map)).collect()
}

async fn scan(mut listing: Listing<'_>, arguments: &[Bytes]) -> Result<Reply> {
    const UNKNOWN_CURSOR: Error =
        Error::fixed("ERR invalid cursor: it has expired or is from another gateway; start again from 0");
    let cursors = &listing.session.gateway.cursors;
    if let cursor @ 1.. = cursor(&arguments[0])? {
        listing.from = Some(cursors.resolve(cursor).ok_or(UNKNOWN_CURSOR)?);
    }
    let ScanOptions { glob, count, type_name } = ScanOptions::parse(&arguments[1..])?;
    let (count, wanted_type) = (count.unwrap_or(SCAN_COUNT_DEFAULT), type_name.map(Reply::text));
    listing.glob = glob;
    let mut page = listing.next_page(count.min(PAGE_KEYS)).await?.unwrap_or_default();
    if wanted_type.is_some() {
        let read_type = Action::Read(|entry, _| value::type_name(entry).map(Reply::text));
        let keys = page.iter().map(|listed| listed.key.clone()).collect();
        let mut types = apply(&listing.session.gateway, keys, read_type).await?.into_iter();
        page.retain(|_| types.next() == wanted_type);
    }
    let cursor = listing.from.map_or(0, |key| cursors.issue(&key));
    Ok(Reply::array([Reply::text(cursor), Reply::array(page.into_iter().map(|listed| listed.name))]))
}

async fn keys(mut listing: Listing<'_>) -> Result<Reply> {
    let (mut names, budget) = (Vec::new(), ReplyBudget::default());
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
        apply(&listing.session.gateway, page, Action::Delete(delete_unless_lease))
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

/// Deleting a lease would let a second client acquire it while the first still holds it.
fn delete_unless_lease(entry: &mut AtomicEntry, _: &[Bytes]) -> Result<Reply> {
    if !entry.is_lease() {
        entry.delete();
    }
    Ok(Reply::OK)
}

/// Copies first and deletes second, so that a failure in between leaves two copies rather than none.
async fn rename(session: &Session, from: &Bytes, to: &Bytes) -> Result<Reply> {
    if from != to {
        session.gateway.allowed.check_non_atomic("rename", "ERR", "'rename'")?;
    }
    let [source, target] =
        [from, to].map(|name| executor::atomic(&session.gateway.client, &session.key(name)));
    let original = source.get().await?;
    let value = original.value().cloned().ok_or(Error::fixed("ERR no such key"))?;
    if from == to {
        return Ok(Reply::OK);
    }
    if original.has_siblings() {
        return Err(WriteError::concurrent_values().into());
    }
    let expires = original.expires();
    target.update(move |entry| entry.overwrite(value.clone(), expires)).await?;
    let delete = source.update(move |entry| {
        // A value that was written in the meantime has not been copied, so it must stay.
        if entry.value() == original.value() && !entry.has_siblings() {
            entry.delete();
        }
    });
    delete.await.map_err(|error| Error::from(error).partial())?;
    Ok(Reply::OK)
}
