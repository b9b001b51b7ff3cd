//! Compares listings of due keys with the records themselves.

use std::collections::BTreeSet;

use super::super::super::op::DueQuery;
use super::*;

struct Model {
    engine: Engine<MemoryStore>,
    keys: Vec<Bytes>,
    rng: Rng,
}

impl Model {
    fn record(&self, key: &Bytes) -> Option<Record> {
        self.engine.peek(slot(1), key).unwrap().map(|value| value.open(key).unwrap())
    }

    /// Overwrites, deletes or removes a random key, and returns it.
    fn change(&mut self) -> Bytes {
        let (key, time) =
            (self.keys[self.rng.index(self.keys.len())].clone(), WallTime(self.rng.between(2, 9)));
        let (old, number) = (self.record(&key).unwrap_or_default(), self.engine.last().0 + 1);
        let kind = match self.rng.below(4) {
            0 => {
                self.engine.remove(slot(1), key.clone(), old.hash(&key)).unwrap();
                return key;
            }
            1 => PutKind::Delete,
            kind => PutKind::Value { value: "v".into(), expires: (kind == 2).then_some(time) },
        };
        let operation = OperationId { started: WallTime(1), nonce: number };
        let put = Put::new(kind, Dot { actor: Actor(1), at: Timestamp(number) }, operation);
        let change = Change::Put(Put { context: old.context().clone(), ..put });
        assert!(matches!(
            self.engine.update(slot(1), key.clone(), &change),
            Ok((_, Applied::Changed { .. }))
        ));
        if self.rng.below(4) == 0 {
            sync(&mut self.engine);
            flush_batch(&mut self.engine);
        }
        key
    }

    /// Scans the slot as GC does, and calls `meanwhile` between each listing and its read.
    fn scan(&mut self, due_by: WallTime, mut meanwhile: impl FnMut(&mut Model)) -> BTreeSet<Bytes> {
        let (mut query, mut listed) = (query(due_by), BTreeSet::new());
        loop {
            let page = self.engine.due_page(&query).unwrap().keys;
            let keys = Vec::from_iter(page.entries.into_iter().map(|(key, _)| key));
            meanwhile(self);
            listed.extend(self.engine.read_many(keys, u64::MAX).unwrap().1.into_iter().map(|(key, _)| key));
            let Some(last) = page.next else { return listed };
            query.after = Some(last);
        }
    }

    fn due_times(&self) -> impl Iterator<Item = (&Bytes, WallTime)> {
        self.keys.iter().filter_map(|key| Some((key, self.record(key)?.due_time()?)))
    }

    fn due_by(&self, time: WallTime) -> BTreeSet<Bytes> {
        self.due_times().filter(|(_, due)| *due <= time).map(|(key, _)| key.clone()).collect()
    }
}

fn query(due_by: WallTime) -> DueQuery {
    DueQuery {
        slot: slot(1),
        after: None,
        keys_max: 2,
        due_by,
        marks_after: WallTime(1),
        skips_tombstones: false,
    }
}

#[test]
fn scan_finds_every_due_key_and_lists_no_others() {
    let keys = (0_u32..).map(u32::to_be_bytes).filter(|key| Slot::of_key(key) == slot(1));
    let keys = keys.take(10).map(|key| Bytes::copy_from_slice(&key)).collect();
    let mut model = Model { engine: fresh(), keys, rng: Rng::from_number(1) };
    for _ in 0..300 {
        let (time, mut changed) = (WallTime(model.rng.below(10)), BTreeSet::new());
        let listed = model.scan(time, |model| _ = changed.insert(model.change()));
        assert!((&model.due_by(time) - &changed).is_subset(&listed));
        assert_eq!(model.scan(time, |_| {}), model.due_by(time));
        // Until the next flush, the store still has the due times of replaced records.
        let page = |after| model.engine.due_page(&DueQuery { after, ..query(time) }).unwrap();
        let pages = std::iter::successors(Some(page(None)), |last| Some(page(Some(last.keys.next.clone()?))));
        let next_due = pages.filter_map(|page| page.next_due).min().unwrap_or(WallTime(u64::MAX));
        assert!(time < next_due && model.due_times().all(|(_, due)| due <= time || next_due <= due));
    }
}
