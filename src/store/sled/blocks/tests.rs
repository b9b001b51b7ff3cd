use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use starling_core::rng::Rng;

use super::*;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// A map that crashes after some writes.
#[derive(Default)]
struct CrashingMap {
    blocks: RefCell<Contents>,
    writes_left: Cell<u64>,
}

#[derive(Debug)]
struct Crashed;

impl From<CorruptBlock> for Crashed {
    fn from(_: CorruptBlock) -> Crashed {
        panic!("a block is corrupt")
    }
}

impl BlockMap for CrashingMap {
    type Error = Crashed;

    fn blocks(&self, from: Bound<&[u8]>) -> impl Iterator<Item = Result<(Bytes, Bytes), Crashed>> {
        let mut from = from.map(<[u8]>::to_vec);
        std::iter::from_fn(move || {
            let blocks = self.blocks.borrow();
            let (key, block) = blocks.range((from.clone(), Bound::Unbounded)).next()?;
            from = Bound::Excluded(key.clone());
            Some(Ok((key.clone().into(), block.clone().into())))
        })
    }

    fn write(&self, last_key: &[u8], block: Option<&[u8]>) -> Result<(), Crashed> {
        self.writes_left.set(self.writes_left.get().checked_sub(1).ok_or(Crashed)?);
        match block {
            Some(block) => self.blocks.borrow_mut().insert(last_key.to_vec(), block.to_vec()),
            None => self.blocks.borrow_mut().remove(last_key),
        };
        Ok(())
    }
}

fn contents(map: &CrashingMap) -> Contents {
    let mut found = Contents::new();
    scan(map, Bound::Unbounded, |key, value| {
        assert!(found.last_key_value().is_none_or(|(last, _)| &last[..] < key));
        found.insert(key.to_vec(), value.to_vec());
        Ok(true)
    })
    .unwrap();
    found
}

#[test]
fn every_key_has_its_old_or_new_value_at_every_crash_point() {
    const KEYS: u8 = 40;
    let mut steps_with_shadowed = 0;
    for seed in 0..100 {
        let (map, mut rng) = (CrashingMap::default(), Rng::from_number(seed));
        for step in 0..100 {
            let mut change = |_| {
                let value = vec![step; [0, 1, 5, 5, 20, 100][rng.index(6)]];
                ([rng.below(KEYS.into()) as u8], (rng.below(3) > 0).then_some(value))
            };
            let new: BTreeMap<_, _> = (0..=step % 16).map(&mut change).collect();
            let changes: Vec<Change<'_>> =
                new.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
            let before = contents(&map);
            map.writes_left.set(rng.below(12));
            let outcome = apply(&map, &changes, 80, |(key, _), old| {
                assert_eq!(old, before.get(key).map(Vec::as_slice));
            });
            let after = contents(&map);
            for key in (0..KEYS).map(|key| [key]) {
                let (old, found) = (before.get(&key[..]), after.get(&key[..]));
                let wanted = new.get(&key).map_or(old, Option::as_ref);
                assert!(
                    found == wanted || outcome.is_err() && found == old,
                    "seed {seed}, step {step}, key {key:?}"
                );
                assert_eq!(get(&map, &key).unwrap().as_deref(), found.map(Vec::as_slice));
            }
            let stored: usize =
                map.blocks.borrow().iter().map(|(key, block)| decode(key, block).unwrap().len()).sum();
            steps_with_shadowed += u32::from(stored > after.len());
        }
    }
    assert!(steps_with_shadowed > 500, "only {steps_with_shadowed}");
}

#[test]
fn block_is_split_in_the_middle_and_a_large_entry_stays_alone() {
    let sizes =
        |entries: &[Entry<'_>]| partition(entries, 100).iter().map(|block| block.len()).collect::<Vec<_>>();
    let (small, large): (Entry<'_>, Entry<'_>) = ((b"k", b"value"), (b"k", &[0; 70_000]));
    assert_eq!(sizes(&[small; 10]), [10]);
    assert_eq!(sizes(&[small; 11]), [6, 5]);
    assert_eq!(sizes(&[small, small, large, small]), [2, 1, 1]);
}

#[test]
fn mutated_block_is_rejected_or_round_trips() {
    let good = encode(&[(b"a", b"xy"), (b"b", b""), (b"c", b"z")]);
    assert_eq!(*good, *b"\xfe\x01\0\x02\0axy\x01\0\0\0b\x01\0\x01\0cz");
    assert_eq!(decode(b"d", &good), Err(CorruptBlock));
    assert!((1..good.len()).all(|length| decode(b"c", &good[..length]).is_err()));
    let mut rng = Rng::from_number(7);
    for _ in 0..50_000 {
        let mut bytes = good.to_vec();
        for _ in 0..rng.between(1, 4) {
            bytes[rng.index(good.len())] = rng.bits() as u8 >> rng.below(8);
        }
        if let Ok(entries) = decode(b"c", &bytes) {
            assert!(entries.len() == 1 || encode(&entries) == bytes);
        }
    }
}
