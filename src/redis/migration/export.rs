//! Turns stored keys into the commands that recreate them in Redis.

use std::cell::Cell;

use bytes::{Bytes, BytesMut};
use starling_client::{AtomicEntry, Reading, WallTime};

use super::encode_command;
use crate::collection::Collection;
use crate::namespace::Namespace;
use crate::resp::format_float;
use crate::value::{self, Type};

/// A large collection is split into commands of this many arguments. It is even, to keep pairs together.
const COMMAND_ITEMS_MAX: usize = 1_000;

pub struct Export {
    namespace: Namespace,
    /// The only database to export. `None` exports all, with `SELECT` commands.
    database: Option<u8>,
    /// The database of the last `SELECT`.
    selected: Cell<Option<u8>>,
}

impl Export {
    /// `prefix` is the gateway's, and is removed from the keys.
    pub fn new(prefix: Bytes, database: Option<u8>) -> Export {
        Export { namespace: Namespace::new(prefix), database, selected: Cell::new(None) }
    }

    /// Whether the key belongs to a database that is not exported.
    pub fn excludes(&self, key: &Bytes) -> bool {
        self.namespace.name(key).zip(self.database).is_some_and(|((database, _), only)| database != only)
    }

    /// The commands for the next key. Returns `None` if it is excluded, or if the gateway could not read it either.
    pub fn commands(&self, reading: &Reading) -> Option<Bytes> {
        if reading.is_map() || self.excludes(reading.key()) {
            return None;
        }
        let (database, name) = self.namespace.name(reading.key())?;
        let entry = AtomicEntry::new(reading.values().last().cloned(), None, WallTime(0));
        let (command, items) = contents(&entry)?;
        let mut output = BytesMut::new();
        if self.database.is_none() && self.selected.replace(Some(database)) != Some(database) {
            encode_command("SELECT", [database.to_string().into()], &mut output);
        }
        if command != "SET" {
            encode_command("DEL", [name.clone()], &mut output);
        }
        for items in items.chunks(COMMAND_ITEMS_MAX) {
            encode_command(command, [&name].into_iter().chain(items).cloned(), &mut output);
        }
        if let Some(expires) = reading.expiries().last().flatten() {
            encode_command(
                "PEXPIREAT",
                [name, expires.0.min(i64::MAX as u64).to_string().into()],
                &mut output,
            );
        }
        Some(output.freeze())
    }
}

/// The command that writes a value, and its arguments after the key.
fn contents(entry: &AtomicEntry) -> Option<(&'static str, Vec<Bytes>)> {
    let kind = value::type_of(entry).ok()??;
    let members = || Collection::read(entry, kind).ok();
    Some(match kind {
        Type::String => ("SET", vec![value::read_string(entry).ok()??]),
        Type::Hash => {
            ("HSET", members()?.into_pairs(Collection::value).flat_map(<[Bytes; 2]>::from).collect())
        }
        Type::List => ("RPUSH", members()?.names().collect()),
        Type::Set => ("SADD", members()?.names().collect()),
        Type::SortedSet => {
            let members = members()?.into_pairs(Collection::score);
            ("ZADD", members.flat_map(|(member, score)| [format_float(score).into(), member]).collect())
        }
    })
}
