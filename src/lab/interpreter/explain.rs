//! `explain` in a lab: asks each replica directly, so it shows all sides of a partition, and writes version vectors
//! as the web page does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_lite::future::block_on;
use starling_client::{Client, Name};
use starling_core::causality::{Dot, Record, Sibling};
use starling_core::codec;
use starling_core::id::Actor;
use starling_core::time::Timestamp;
use starling_core::wire::client::LocalRecord;
use starling_scenario::snapshot::ActorNames;
use starling_text::{abridged, shown};

use crate::cluster::Lab;

/// Only this many writes are numbered, so that a long script needs no more memory.
const WRITES_MAX: usize = 100_000;

/// Names the actors after their nodes, and numbers each actor's writes of a key 1, 2, 3, in place of their timestamps.
/// It counts the writes that it has seen, so it can miss those of other clients.
#[derive(Default)]
pub(super) struct Vectors {
    actors: ActorNames,
    writes: BTreeMap<(Bytes, Actor), BTreeSet<Timestamp>>,
    count: usize,
}

impl Vectors {
    pub(super) fn learn_write(&mut self, key: &Bytes, dot: Dot) {
        if self.count >= WRITES_MAX {
            (self.writes, self.count) = Default::default();
        }
        self.count += usize::from(self.writes.entry((key.clone(), dot.actor)).or_default().insert(dot.at));
    }

    /// A node gets a new actor at each start, so call this before stopping one.
    pub(super) fn learn_actors(&mut self, lab: &mut Lab, nodes: &[String]) {
        for node in nodes {
            let _ = self.read(lab, node, b"any key");
        }
    }

    fn read(&mut self, lab: &mut Lab, node: &str, key: &[u8]) -> Result<Option<Record>, String> {
        if lab.down().iter().any(|down| down == node) {
            return Err("the node is not running".to_owned());
        }
        let read = block_on(lab.client(node)?.local_record(&Name::new(node)?, key));
        let LocalRecord { actor, record } = read.map_err(|error| error.to_string())?;
        self.actors.learn(actor, node);
        record.map(|encoded| codec::decode(&encoded).map_err(|error| error.to_string())).transpose()
    }

    /// Each replica's name and record.
    pub(super) fn records(
        &mut self,
        lab: &mut Lab,
        client: &Client,
        key: &Bytes,
    ) -> Vec<(String, Result<Option<Record>, String>)> {
        let names = client.owners(key).into_iter().filter_map(|node| client.name_of(node));
        let mut records =
            Vec::from_iter(names.map(|name| (name.to_string(), self.read(lab, name.as_str(), key))));
        records.sort_by_key(|(name, _)| (name.len(), name.clone()));
        let vectors =
            records.iter().filter_map(|(_, record)| Some(record.as_ref().ok()?.as_ref()?.context()));
        vectors.flat_map(|vector| vector.iter()).for_each(|dot| self.learn_write(key, dot));
        records
    }

    pub(super) fn describe(
        &self,
        key: &Bytes,
        record: &Result<Option<Record>, String>,
        base64: bool,
    ) -> String {
        let record = match record {
            Ok(Some(record)) => record,
            Ok(None) => return "holds nothing".to_owned(),
            Err(why) => return format!("is unknown: {why}"),
        };
        let dot = |dot: Dot| {
            let earlier =
                self.writes.get(&(key.clone(), dot.actor)).map_or(0, |times| times.range(..dot.at).count());
            format!("{}: {}", self.actors.of(dot.actor), earlier + 1)
        };
        let sibling = |sibling: &Sibling| match &sibling.value {
            Some(value) => format!("{} ({})", shown(&abridged(value), base64), dot(sibling.dot)),
            None => format!("a deletion ({})", dot(sibling.dot)),
        };
        let siblings = Vec::from_iter(record.siblings().iter().map(sibling));
        let held = match (record.is_map(), siblings.is_empty()) {
            (true, _) => format!("the map [{}]", siblings.join(", ")),
            (false, true) => "no value".to_owned(),
            (false, false) => siblings.join(" | "),
        };
        let vector = Vec::from_iter(BTreeSet::from_iter(record.context().iter().map(dot)));
        format!("holds {held}, version vector {{{}}}", vector.join(", "))
    }
}
