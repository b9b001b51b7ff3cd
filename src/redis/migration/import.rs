//! Copies one database of a live Redis server into the form that the gateway reads.
//!
//! Each page of a `SCAN` is read in three steps: the keys' types, their sizes, and their contents with their
//! TTLs. The server buffers the replies to a pipeline, and would evict keys to make room for them. So the sizes
//! determine how many keys are read at once, and which ones are not read at all.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use starling_client::{AtomicEntry, Client, Code, WallTime};

use super::Source;
use super::survey::Survey;
use crate::commands::add_members;
use crate::error::{Error, excerpt};
use crate::limits::{REPLY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::namespace::Namespace;
use crate::resp::Reply;
use crate::value::Type;

const PAGE_KEYS: usize = 500;
/// The estimated size of the values that one pipeline reads.
const PIPELINE_BYTES_MAX: usize = 1 << 20;
/// The assumed size of a collection's members, if the server has no `MEMORY USAGE`.
const MEMBER_BYTES: usize = 16 << 10;
/// Further skipped keys are only counted.
const NAMED_SKIPS_MAX: u64 = 20;
/// A TTL is relative, so each run computes a slightly different expiry time.
const EXPIRY_TOLERANCE_MS: u64 = 1_000;

const TOO_LARGE: &str = "the value is too large";
const FIELD_TTLS: &str = "the hash has fields with a TTL (--drop-field-ttls copies them as permanent fields)";
const NO_HPTTL: &str =
    "the server refused HPTTL, so fields may have a TTL (allow it, or pass --drop-field-ttls)";

pub struct Import<'a> {
    pub client: &'a Client,
    /// The gateway's prefix.
    pub prefix: Bytes,
    /// How long to keep retrying a write.
    pub patience: Duration,
    /// Whether to copy hashes whose fields have TTLs, which the gateway does not support.
    pub drops_field_ttls: bool,
    /// Receives warnings.
    pub note: &'a dyn Fn(&str),
    /// Receives a description of the progress.
    pub status: &'a dyn Fn(String),
}

#[derive(Default)]
pub struct Summary {
    pub written: u64,
    pub unchanged: u64,
    /// Keys that expired or were deleted during the import.
    pub vanished: u64,
    /// The number of keys that were not copied, by reason.
    pub skipped: BTreeMap<String, u64>,
}

impl Summary {
    pub fn skipped_keys(&self) -> u64 {
        self.skipped.values().sum()
    }

    pub fn keys(&self) -> u64 {
        self.written + self.unchanged + self.vanished + self.skipped_keys()
    }
}

/// A key that has been read.
struct Copy {
    name: Bytes,
    stored: Bytes,
    expires: Option<WallTime>,
}

enum Outcome {
    Written,
    Unchanged,
    Vanished,
    Skipped(String),
}

impl Import<'_> {
    /// Keys go to the database with the same number. Existing keys with the same names are replaced.
    pub fn run(&self, source: Source) -> Result<Summary, String> {
        let mut run = Run { import: self, source, summary: Summary::default() };
        run.copy_all().map_err(|error| {
            format!("the import failed after {} keys: {error}. It is safe to repeat it", run.summary.keys())
        })?;
        Ok(run.summary)
    }
}

struct Run<'a> {
    import: &'a Import<'a>,
    source: Source,
    summary: Summary,
}

impl Run<'_> {
    fn copy_all(&mut self) -> Result<(), String> {
        let Survey { keys, warnings } = self.survey()?;
        warnings.iter().for_each(|warning| (self.import.note)(&format!("warning: {warning}")));
        let total = keys.map_or_else(String::new, |keys| format!(" of about {keys}"));
        let mut cursor = Bytes::from("0");
        loop {
            let page =
                self.source.call("SCAN", vec![cursor, "COUNT".into(), PAGE_KEYS.to_string().into()])?;
            let Reply::Array(page) = page else { return Err(unexpected("SCAN")) };
            let Ok([Reply::Bulk(next), names]) = <[Reply; 2]>::try_from(page) else {
                return Err(unexpected("SCAN"));
            };
            for names in strings(names).ok_or_else(|| unexpected("SCAN"))?.chunks(PAGE_KEYS) {
                let keys = self.with_types(names)?;
                for keys in self.split_by_size(keys)? {
                    self.copy(keys)?;
                }
                (self.import.status)(format!("{}{total} keys", self.summary.keys()));
            }
            if next == "0" {
                // A replica may have lost its primary meanwhile.
                return self.survey().map(drop);
            }
            cursor = next;
        }
    }

    fn survey(&mut self) -> Result<Survey, String> {
        self.source.send([("INFO", Vec::new())])?;
        Survey::of(&self.source.receive()?, self.source.url.database)
    }

    fn with_types(&mut self, names: &[Bytes]) -> Result<Vec<(Bytes, Type)>, String> {
        self.source.send(names.iter().map(|name| ("TYPE", vec![name.clone()])))?;
        let mut keys = Vec::new();
        for name in names {
            match self.source.receive()? {
                Reply::Status(text) if text == "none" => self.count(name, Outcome::Vanished),
                Reply::Status(text) => match Type::ALL.into_iter().find(|kind| kind.name() == text) {
                    Some(kind) => keys.push((name.clone(), kind)),
                    None => self.count(
                        name,
                        Outcome::Skipped(format!("the type {} is not supported", text.escape_debug())),
                    ),
                },
                other => self.count(name, failure(other)),
            }
        }
        Ok(keys)
    }

    /// Adds each key's length, and leaves out the keys that are certainly too large to store.
    fn with_lengths(&mut self, keys: Vec<(Bytes, Type)>) -> Result<Vec<(Bytes, Type, usize)>, String> {
        self.source.send(keys.iter().map(|(name, kind)| (length_command(*kind).0, vec![name.clone()])))?;
        let mut kept = Vec::new();
        for (name, kind) in keys {
            let length = size(self.source.receive()?).unwrap_or(0);
            if length > VALUE_BYTES_MAX / length_command(kind).1 {
                self.count(&name, Outcome::Skipped(TOO_LARGE.to_owned()));
            } else {
                kept.push((name, kind, length));
            }
        }
        Ok(kept)
    }

    /// Groups the keys into pipelines.
    fn split_by_size(&mut self, keys: Vec<(Bytes, Type)>) -> Result<Vec<Vec<(Bytes, Type)>>, String> {
        // By default, `MEMORY USAGE` extrapolates from five members. An exact count would block the server on a huge
        // collection, so the lengths come first.
        let keys = self.with_lengths(keys)?;
        let usage =
            |name: &Bytes| ("MEMORY", vec!["USAGE".into(), name.clone(), "SAMPLES".into(), "0".into()]);
        self.source
            .send(keys.iter().filter(|(_, kind, _)| *kind != Type::String).map(|(name, ..)| usage(name)))?;
        let (mut groups, mut group, mut group_bytes) = (Vec::new(), Vec::new(), 0);
        for (name, kind, length) in keys {
            let bytes = if kind == Type::String { Some(length) } else { size(self.source.receive()?) };
            if bytes > Some(REPLY_BYTES_MAX) {
                self.count(&name, Outcome::Skipped(TOO_LARGE.to_owned()));
                continue;
            }
            let bytes = bytes.unwrap_or(length.saturating_mul(MEMBER_BYTES));
            if group_bytes + bytes > PIPELINE_BYTES_MAX && !group.is_empty() {
                groups.push(std::mem::take(&mut group));
                group_bytes = 0;
            }
            group_bytes += bytes;
            group.push((name, kind));
        }
        groups.push(group);
        Ok(groups)
    }

    fn copy(&mut self, keys: Vec<(Bytes, Type)>) -> Result<(), String> {
        // Absolute expiry times would depend on the server's clock.
        let now = self.import.client.node_time();
        let commands =
            |(name, kind): &(Bytes, Type)| [read_command(name, *kind), ("PTTL", vec![name.clone()])];
        self.source.send(keys.iter().flat_map(commands))?;
        let mut replies = Vec::new();
        for (name, kind) in keys {
            replies.push((name, kind, self.source.receive()?, self.source.receive()?));
        }
        let is_checked = |kind, contents: &Reply| {
            kind == Type::Hash && !self.import.drops_field_ttls && fields(contents).next().is_some()
        };
        let hashes = replies.iter().filter(|(_, kind, contents, _)| is_checked(*kind, contents));
        self.source.send(hashes.map(|(name, _, contents, _)| {
            let start = [name.clone(), "FIELDS".into(), fields(contents).count().to_string().into()];
            ("HPTTL", start.into_iter().chain(fields(contents)).collect())
        }))?;
        let mut copies = Vec::new();
        for (name, kind, contents, ttl) in replies {
            let contents = if is_checked(kind, &contents) {
                permanent_fields(contents, self.source.receive()?)
            } else {
                Ok(contents)
            };
            let expires = match ttl {
                Reply::Integer(-1) => Ok(None),
                Reply::Integer(millis @ 0..) => Ok(Some(now.plus(Duration::from_millis(millis as u64)))),
                Reply::Integer(_) => Err(Outcome::Vanished),
                other => Err(failure(other)),
            };
            match expires.and_then(|expires| Ok((encode(kind, contents?)?, expires))) {
                Ok((stored, expires)) => copies.push(Copy { name, stored, expires }),
                Err(outcome) => self.count(&name, outcome),
            }
        }
        self.write(copies)
    }

    fn write(&mut self, copies: Vec<Copy>) -> Result<(), String> {
        let Import { client, prefix, patience, .. } = self.import;
        let (namespace, database) = (Namespace::new(prefix.clone()), self.source.url.database);
        let names = Vec::from_iter(copies.iter().map(|copy| copy.name.clone()));
        // After a failure, each further write could wait for its whole deadline.
        let has_failed = &std::cell::Cell::new(false);
        let writes = copies.into_iter().take_while(|_| !has_failed.get()).map(|copy| {
            let key = client.atomic(namespace.key(database, &copy.name)).deadline(*patience);
            async move {
                key.update(move |entry| copy.apply(entry)).await.or_else(|error| match error.problem().code {
                    Code::ValueTooLarge => Ok(Outcome::Skipped(TOO_LARGE.to_owned())),
                    Code::BadKey => Ok(Outcome::Skipped("the key is too long".to_owned())),
                    _ => {
                        has_failed.set(true);
                        Err(error.to_string())
                    }
                })
            }
        });
        for (name, outcome) in names.iter().zip(block_on(client.batch(writes))) {
            self.count(name, outcome?);
        }
        Ok(())
    }

    fn count(&mut self, name: &[u8], outcome: Outcome) {
        match outcome {
            Outcome::Written => self.summary.written += 1,
            Outcome::Unchanged => self.summary.unchanged += 1,
            Outcome::Vanished => self.summary.vanished += 1,
            Outcome::Skipped(reason) => {
                if self.summary.skipped_keys() < NAMED_SKIPS_MAX {
                    (self.import.note)(&format!("skipped {:?}: {reason}", excerpt(name)));
                }
                *self.summary.skipped.entry(reason).or_default() += 1;
            }
        }
    }
}

impl Copy {
    fn apply(&self, entry: &mut AtomicEntry) -> Outcome {
        let has_same_expiry = match (entry.expires(), self.expires) {
            (Some(old), Some(new)) => old.0.abs_diff(new.0) <= EXPIRY_TOLERANCE_MS,
            (old, new) => old == new,
        };
        if entry.is_lease() {
            return Outcome::Skipped("the cluster's key holds a lease".to_owned());
        }
        if has_same_expiry && entry.value() == Some(&self.stored) && !entry.has_siblings() {
            return Outcome::Unchanged;
        }
        entry.overwrite(self.stored.clone(), self.expires);
        if entry.value().is_some() { Outcome::Written } else { Outcome::Vanished }
    }
}

/// The command that returns a value's length, and the fewest bytes that each unit of it takes when stored.
fn length_command(kind: Type) -> (&'static str, usize) {
    match kind {
        Type::String => ("STRLEN", 1),
        Type::Hash => ("HLEN", 8),
        Type::List => ("LLEN", 4),
        Type::Set => ("SCARD", 4),
        Type::SortedSet => ("ZCARD", 16),
    }
}

fn read_command(name: &Bytes, kind: Type) -> (&'static str, Vec<Bytes>) {
    let (command, options): (_, &[&'static str]) = match kind {
        Type::String => ("GET", &[]),
        Type::Hash => ("HGETALL", &[]),
        Type::List => ("LRANGE", &["0", "-1"]),
        Type::Set => ("SMEMBERS", &[]),
        Type::SortedSet => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
    };
    (command, [name.clone()].into_iter().chain(options.iter().copied().map(Bytes::from)).collect())
}

/// The names in a reply to `HGETALL`.
fn fields(hash: &Reply) -> impl Iterator<Item = Bytes> {
    let items = if let Reply::Array(items) = hash { &items[..] } else { &[] };
    items
        .iter()
        .step_by(2)
        .filter_map(|item| if let Reply::Bulk(name) = item { Some(name.clone()) } else { None })
}

/// Checks a reply to `HGETALL` against the reply to `HPTTL` for its fields.
fn permanent_fields(hash: Reply, ttls: Reply) -> Result<Reply, Outcome> {
    match (hash, ttls) {
        // Servers before Redis 7.4 and Valkey 9 have neither the command nor such TTLs.
        (hash, Reply::Error(error)) if error.0.contains("unknown command") => Ok(hash),
        (_, Reply::Error(error)) if error.code() == "NOPERM" => Err(Outcome::Skipped(NO_HPTTL.to_owned())),
        (_, Reply::Array(ttls)) if ttls.iter().any(|ttl| matches!(ttl, Reply::Integer(0..))) => {
            Err(Outcome::Skipped(FIELD_TTLS.to_owned()))
        }
        (Reply::Array(mut hash), Reply::Array(ttls)) => {
            // -2 means that the field has expired or was deleted meanwhile.
            let mut is_kept = ttls.iter().flat_map(|ttl| [matches!(ttl, Reply::Integer(-1)); 2]);
            hash.retain(|_| is_kept.next().unwrap_or(false));
            Ok(Reply::Array(hash))
        }
        (_, other) => Err(failure(other)),
    }
}

/// Converts the reply to a [`read_command`] to the stored format.
fn encode(kind: Type, reply: Reply) -> Result<Bytes, Outcome> {
    let mut items = match reply {
        Reply::Bulk(string) => vec![string],
        Reply::Array(_) => strings(reply).ok_or_else(|| failure(Reply::Null))?,
        Reply::Null => Vec::new(),
        other => return Err(failure(other)),
    };
    if kind == Type::SortedSet {
        // `ZADD` takes the score first.
        items.chunks_mut(2).for_each(<[Bytes]>::reverse);
    }
    let entry = &mut AtomicEntry::new(None, None, WallTime(0));
    add_members(entry, kind, &items).map_err(|error| failure(Reply::Error(error)))?;
    entry.value().cloned().ok_or(Outcome::Vanished)
}

fn size(reply: Reply) -> Option<usize> {
    if let Reply::Integer(number) = reply { usize::try_from(number).ok() } else { None }
}

fn strings(reply: Reply) -> Option<Vec<Bytes>> {
    let Reply::Array(items) = reply else { return None };
    items.into_iter().map(|item| if let Reply::Bulk(bytes) = item { Some(bytes) } else { None }).collect()
}

/// Why a key is skipped after an error or an unexpected reply.
fn failure(reply: Reply) -> Outcome {
    Outcome::Skipped(match reply {
        Reply::Error(error) if error == Error::VALUE_TOO_LARGE => TOO_LARGE.to_owned(),
        Reply::Error(error) => format!("the server replied {}", error.code().escape_debug()),
        _ => "the server's reply has an unexpected type".to_owned(),
    })
}

fn unexpected(command: &str) -> String {
    format!("the reply to {command} has an unexpected type")
}
