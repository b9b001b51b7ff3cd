//! Turns stored keys into the commands that recreate them in Redis.

use bytes::{Bytes, BytesMut};
use starling_client::{AtomicEntry, Reading, WallTime};

use super::encode_command;
use crate::namespace::Namespace;
use crate::resp::format_float;
use crate::value::{self, Type};

/// A large collection is split into commands of this many arguments. It is even, to keep pairs together.
const COMMAND_ITEMS_MAX: usize = 1_000;

pub struct Export(Namespace);

impl Export {
    /// `prefix` is the gateway's, and is removed from the keys.
    pub fn new(prefix: Bytes) -> Export {
        Export(Namespace::new(prefix))
    }

    /// The commands for one key. They start and end in database 0. Returns `None` if the gateway could not read
    /// the key either.
    pub fn commands(&self, reading: &Reading) -> Option<Bytes> {
        let (database, name) = self.0.name(reading.key()).filter(|_| !reading.is_map())?;
        let entry = AtomicEntry::new(reading.values().last().cloned(), None, WallTime(0));
        let (command, items) = contents(&entry)?;
        let mut output = BytesMut::new();
        let select =
            |database: u8, output: &mut _| encode_command("SELECT", [database.to_string().into()], output);
        if database != 0 {
            select(database, &mut output);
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
        if database != 0 {
            select(0, &mut output);
        }
        Some(output.freeze())
    }
}

/// The command that writes a value, and its arguments after the key.
fn contents(entry: &AtomicEntry) -> Option<(&'static str, Vec<Bytes>)> {
    let kind = value::type_of(entry).ok()??;
    let items = || value::read_items(entry, kind).ok();
    Some(match kind {
        Type::String => ("SET", vec![value::read_string(entry).ok()??]),
        Type::Hash => ("HSET", items()?),
        Type::List => ("RPUSH", items()?),
        Type::Set => ("SADD", items()?),
        Type::SortedSet => {
            let members = value::read_sorted_set(entry).ok()?.into_iter();
            ("ZADD", members.flat_map(|(member, score)| [format_float(score).into(), member]).collect())
        }
    })
}
