//! Clients that edit the same maps at all consistency levels, and aim other kinds of write at them. Enabled for
//! some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::maps::{
    MapEntries, MapEntry, MapHistory, MapRead, MapWrite, MapWriteKind, QuorumSize,
};
use starling_client::{Condition, Context, Put};
use starling_core::causality::Item;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Outcome};

use super::shared_keys::GC_REST;
use super::{Phase, SimClient};

pub(super) const CLIENTS: usize = 3;

const PAUSE_MAX: Duration = Duration::from_millis(600);

/// The clients move on to a new map before it could forget an operation, after 64 writes or 60 s.
const WRITES_MAX: usize = 50;
const AGE_MAX: Duration = Duration::from_secs(15);

/// One name looks like a number, and one like another field's entry.
const FIELDS: [&str; 4] = ["a", "a=1", "b", "7"];

struct Editor {
    sim: SimClient,
    uses_expiry: bool,
    /// The index of the current map in the history.
    index: usize,
    /// The client's latest read of that map.
    held: Option<(Context, MapEntries)>,
    /// The number of values that this client has written.
    values: u32,
}

pub(super) async fn run(sim: SimClient, uses_expiry: bool, is_aimed: bool, is_first: bool) {
    let mut editor = Editor { sim, uses_expiry, index: 0, held: None, values: 0 };
    while editor.sim.pause(PAUSE_MAX).await {
        editor.choose_map();
        if is_aimed && editor.awaits_gc() {
            continue;
        }
        match editor.sim.rng.below(100) {
            0..20 => drop(editor.read(QuorumSize::Majority).await),
            20..30 => drop(editor.read(QuorumSize::Minority).await),
            30..90 => editor.edit_field().await,
            _ => editor.write_key().await,
        }
    }
    if is_first {
        editor.finish().await;
    }
}

fn level(quorum: QuorumSize) -> Level {
    match quorum {
        QuorumSize::Minority => Level::One,
        QuorumSize::Majority => Level::Majority,
        QuorumSize::All => Level::All,
    }
}

impl Editor {
    fn key(&self) -> Bytes {
        self.sim.history().maps[self.index].key.clone()
    }

    /// Whether the map has just been deleted, and is left idle until a GC round for it starts.
    fn awaits_gc(&self) -> bool {
        self.sim.history().maps[self.index].writes.last().is_some_and(|last| {
            last.kind == MapWriteKind::Whole
                && last.adds.is_empty()
                && self.sim.now().since(last.started) < GC_REST
        })
    }

    fn choose_map(&mut self) {
        let maps = &mut self.sim.history().maps;
        let is_old = |write: &MapWrite| self.sim.now().since(write.started) > AGE_MAX;
        if maps
            .last()
            .is_none_or(|map| map.writes.len() >= WRITES_MAX || map.writes.first().is_some_and(is_old))
        {
            maps.push(MapHistory { key: format!("map {}", maps.len()).into(), ..MapHistory::default() });
        }
        if self.index != maps.len() - 1 {
            (self.index, self.held) = (maps.len() - 1, None);
        }
    }

    async fn read(&mut self, quorum: QuorumSize) -> Option<(Context, MapEntries)> {
        let invoked = self.sim.now();
        let reading = self.sim.get(&self.key(), level(quorum), false).await.ok()?;
        let values = reading.items().into_iter().zip(reading.siblings());
        let entries: MapEntries =
            values.filter_map(|(item, sibling)| Some(((item.field?, item.value), sibling.dot))).collect();
        let (coordinator, ended) = (reading.coordinator(), self.sim.now());
        let read = MapRead { entries: entries.clone(), quorum, coordinator, invoked, ended };
        self.sim.history().maps[self.index].reads.push(read);
        self.held = Some((reading.into_context(), entries));
        self.held.clone()
    }

    fn new_entry(&mut self) -> MapEntry {
        self.values += 1;
        (FIELDS[self.sim.rng.index(FIELDS.len())].into(), format!("{}.{}", self.sim.id(), self.values).into())
    }

    fn new_write(&self, kind: MapWriteKind, seen: Option<MapEntries>) -> MapWrite {
        let (started, ended, outcome) = (self.sim.now(), Moment::NEVER, Outcome::Unknown);
        MapWrite {
            kind,
            adds: Vec::new(),
            ttl: None,
            seen,
            quorum: QuorumSize::Majority,
            started,
            ended,
            outcome,
        }
    }

    async fn edit_field(&mut self) {
        let (field, value) = self.new_entry();
        let (map, seen) = match self.held.clone().filter(|_| self.sim.rng.chance(500)) {
            Some((context, seen)) => (self.sim.client.map_with(&context), Some(seen)),
            None => (self.sim.client.map(self.key()), None),
        };
        let mut write = self.new_write(MapWriteKind::Field(field.clone()), seen);
        let (mut edit, rng) = (map.remove(&field), &mut self.sim.rng);
        if rng.chance(600) {
            write.ttl =
                (self.uses_expiry && rng.chance(200)).then(|| Duration::from_millis(rng.between(500, 8_000)));
            let put = map.put(&field, value.clone());
            edit = if let Some(ttl) = write.ttl { put.ttl(ttl) } else { put };
            write.adds.push((field, value));
        }
        (write.quorum, edit) = match rng.below(10) {
            0..3 => (QuorumSize::Minority, edit.w(Level::One)),
            3 => (QuorumSize::Minority, edit.sloppy()),
            4 => (QuorumSize::All, edit.w(Level::All).wait_for_owners(Duration::ZERO)),
            _ => (QuorumSize::Majority, edit),
        };
        self.send(write, edit).await;
    }

    /// Deletes or loads the whole map, or tries a write that a map must refuse.
    async fn write_key(&mut self) {
        let Some((context, seen)) = self.read(QuorumSize::Majority).await else { return };
        let (client, key) = (self.sim.client.clone(), self.key());
        let mut write = self.new_write(MapWriteKind::Whole, Some(seen));
        // A register accepts no more edits, so only some maps risk becoming one.
        let put = match self.sim.rng.below(if self.index % 3 == 2 { 10 } else { 7 }) {
            0..2 => client.delete_with(&context),
            2..4 => {
                write.adds = (0..3).map(|_| self.new_entry()).collect();
                let item = |(field, value)| Item { field: Some(field), value, expires: None };
                client
                    .replace_with_items(&context, &Vec::from_iter(write.adds.iter().cloned().map(item)))
                    .remove(0)
            }
            4..6 => {
                write.kind = MapWriteKind::Put;
                client.put_with(&context, "5")
            }
            6 => {
                write.kind = MapWriteKind::Increment;
                client.increment(&key, 1)
            }
            number => {
                self.begin(MapWrite { kind: MapWriteKind::Conditional, ..write });
                match number {
                    7 => drop(client.put_if(&key, Condition::Absent, "5").await),
                    _ => drop(client.atomic(&key).update(|entry| entry.set("5")).await),
                }
                return;
            }
        };
        self.send(write, put).await;
    }

    fn begin(&self, write: MapWrite) -> usize {
        let writes = &mut self.sim.history().maps[self.index].writes;
        writes.push(write);
        writes.len() - 1
    }

    async fn send(&self, write: MapWrite, put: Put) {
        let number = self.begin(write);
        let outcome = put.answer().await.outcome;
        let write = &mut self.sim.history().maps[self.index].writes[number];
        (write.outcome, write.ended) = (outcome, self.sim.now());
    }

    /// Requires the healed cluster to accept an edit, and to serve a final read of every map.
    async fn finish(mut self) {
        let required = self.sim.enter(Phase::Final).await;
        self.sim.history().owes_maps = true;
        while self.sim.client.map("last map").remove("a").await.is_err() {
            self.sim.pause(PAUSE_MAX).await;
        }
        self.sim.history().owes_maps = false;
        drop(required);
        let _required = self.sim.enter(Phase::AfterLastWrite).await;
        self.sim.history().owes_maps = true;
        let maps = self.sim.history().maps.len();
        for index in 0..maps {
            self.index = index;
            while self.read(QuorumSize::All).await.is_none() {
                self.sim.pause(PAUSE_MAX).await;
            }
        }
        self.sim.history().owes_maps = false;
    }
}
