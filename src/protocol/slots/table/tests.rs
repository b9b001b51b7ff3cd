use super::*;

const STAGES: [RecoveryStage; 5] = [
    RecoveryStage::Intact,
    RecoveryStage::Corrupt,
    RecoveryStage::Announced,
    RecoveryStage::CorruptDropped,
    RecoveryStage::Rebuilding,
];

fn slot(index: u16) -> Slot {
    Slot::new(index).unwrap()
}

/// The table as it is after a crash and a restart.
fn restarted(table: &mut SlotTable) -> SlotTable {
    let bytes = table.save().expect("the table has changed");
    SlotTable::recover(bytes.as_ref()).unwrap()
}

fn apply_all(table: &mut SlotTable, slot: Slot, events: &[SlotEvent]) {
    for event in events {
        assert!(table.apply(slot, *event), "{event:?} changes nothing");
    }
}

/// Every state that a slot can be in.
fn states() -> impl Iterator<Item = SlotState> {
    let conditions = [(false, false), (false, true), (true, false), (true, true)];
    let states = STAGES.into_iter().flat_map(move |stage| {
        conditions.map(|(is_unfenced, is_unconfirmed)| SlotState { stage, is_unfenced, is_unconfirmed })
    });
    states.filter(|state| !(state.stage == RecoveryStage::Intact && state.is_unfenced))
}

/// A table with slot 5 in the given state and no unsaved changes.
fn table_with(state: SlotState) -> SlotTable {
    let mut table = SlotTable::default();
    let slots = || [slot(5)].into_iter().collect();
    match state.stage {
        RecoveryStage::Intact => {}
        RecoveryStage::Corrupt => table.corrupt = slots(),
        RecoveryStage::Announced => table.announced = slots(),
        RecoveryStage::CorruptDropped => table.corrupt_dropped = slots(),
        RecoveryStage::Rebuilding => table.rebuilding = slots(),
    }
    if state.is_unfenced {
        table.unfenced = slots();
    }
    if state.is_unconfirmed {
        table.unconfirmed = slots();
    }
    table
}

#[test]
fn transitions_match_the_state_table() {
    use RecoveryStage::{Announced, Corrupt, CorruptDropped, Intact, Rebuilding};
    // The stage after each event, for each starting stage in `STAGES`.
    let table = [
        (SlotEvent::CorruptionFound, [Corrupt, Corrupt, Announced, Corrupt, Corrupt]),
        (SlotEvent::GenerationDurable, [Intact, Announced, Announced, CorruptDropped, Rebuilding]),
        (SlotEvent::DropLogged, [Intact, Corrupt, CorruptDropped, CorruptDropped, Rebuilding]),
        (SlotEvent::DropDurable, [Intact, Corrupt, Announced, Rebuilding, Rebuilding]),
        (SlotEvent::Rebuilt, [Intact, Corrupt, Announced, CorruptDropped, Intact]),
        (SlotEvent::NotReplicated, [Intact, Corrupt, Announced, CorruptDropped, Intact]),
        (SlotEvent::EpochsInDoubt, STAGES),
        (SlotEvent::Fenced, STAGES),
        (SlotEvent::Confirmed, STAGES),
    ];
    for (event, stages) in table {
        for before in states() {
            let at = STAGES.iter().position(|stage| *stage == before.stage).unwrap();
            let is_closed = before.is_unfenced || before.is_unconfirmed;
            let stage = if event == SlotEvent::Rebuilt && is_closed { before.stage } else { stages[at] };
            let expected = SlotState {
                stage,
                is_unfenced: (before.is_unfenced || event == SlotEvent::EpochsInDoubt)
                    && event != SlotEvent::Fenced
                    && stage != Intact,
                is_unconfirmed: before.is_unconfirmed
                    && ![SlotEvent::Confirmed, SlotEvent::NotReplicated].contains(&event),
            };
            assert_eq!(before.after(event), expected, "{event:?} in {before:?}");

            let mut slots = table_with(before);
            assert_eq!(slots.state(slot(5)), before);
            assert_eq!(slots.apply(slot(5), event), expected != before, "{event:?} in {before:?}");
            assert_eq!(SlotTable { is_unsaved: false, ..slots.clone() }, table_with(expected));
            // Slots 4 and 6 are intact, so this moves slots from up to two states.
            let (mut together, mut singly) = (table_with(before), slots.clone());
            together.apply_all((4..=6).map(slot).collect(), event);
            singly.apply(slot(4), event);
            singly.apply(slot(6), event);
            assert_eq!(together, singly, "{event:?} in {before:?}");
            let is_saved = slots.is_unsaved;
            let is_newly_corrupt = stage == Corrupt && before.stage != Corrupt;
            assert_eq!(
                is_saved,
                is_newly_corrupt || expected.durable() != before.durable(),
                "{event:?} in {before:?}"
            );
        }
    }
}

#[test]
fn every_state_has_one_status() {
    for state in states() {
        let expected = match state {
            SlotState { is_unfenced: true, .. } | SlotState { is_unconfirmed: true, .. } => {
                SlotStatus::Closed
            }
            SlotState { stage: RecoveryStage::Intact, .. } => SlotStatus::Readable,
            SlotState { stage: RecoveryStage::Rebuilding, .. } => SlotStatus::Rebuilding,
            _ => SlotStatus::Closed,
        };
        assert_eq!((state.status(), table_with(state).status(slot(5))), (expected, expected), "{state:?}");
    }
}

#[test]
fn slot_sets_are_derived_from_the_states() {
    for state in states() {
        let table = table_with(state);
        let has_lost = state.stage != RecoveryStage::Intact;
        assert_eq!(table.incomplete().contains(slot(5)), has_lost);
        assert_eq!(table.unreadable().contains(slot(5)), has_lost || state.is_unconfirmed);
        let is_rebuildable = state.stage == RecoveryStage::Rebuilding && !state.is_unconfirmed;
        assert_eq!(table.rebuildable().contains(slot(5)), is_rebuildable);
    }
}

#[test]
fn slot_is_corrupt_again_after_a_crash_unless_dropping_its_records_was_durable() {
    for corrupt_dropped in [&[][..], &[SlotEvent::DropLogged][..]] {
        let mut table = SlotTable::default();
        apply_all(&mut table, slot(1), &[SlotEvent::CorruptionFound, SlotEvent::GenerationDurable]);
        apply_all(&mut table, slot(1), corrupt_dropped);
        assert!(table.corrupt().is_empty());
        assert!(restarted(&mut table).corrupt().contains(slot(1)));
    }
    let mut table = SlotTable::default();
    let events = [
        SlotEvent::CorruptionFound,
        SlotEvent::GenerationDurable,
        SlotEvent::DropLogged,
        SlotEvent::DropDurable,
    ];
    apply_all(&mut table, slot(1), &events);
    let mut again = restarted(&mut table);
    assert_eq!(again.status(slot(1)), SlotStatus::Rebuilding);
    assert!(again.apply(slot(1), SlotEvent::Rebuilt));
    assert_eq!(restarted(&mut again), SlotTable::default());
    assert_eq!(again.save(), None);
}

#[test]
fn after_a_disk_loss_slots_refuse_requests_until_the_old_process_is_fenced() {
    let mut table = SlotTable::lost();
    assert!(table.corrupt().is_empty(), "the node already restarts with a new amnesia generation");
    table.release_unreplicated(&(0..2).map(slot).collect());
    assert_eq!((table.incomplete().len(), table.unfenced().len()), (2, 2));
    assert_eq!(table.status(slot(0)), SlotStatus::Closed);
    assert_eq!(table.rebuildable(), [slot(0), slot(1)].into_iter().collect());
    table.apply(slot(0), SlotEvent::Fenced);
    let mut again = restarted(&mut table);
    assert_eq!(again.status(slot(0)), SlotStatus::Rebuilding);
    assert_eq!(again.status(slot(1)), SlotStatus::Closed);
    assert!(again.apply(slot(0), SlotEvent::Rebuilt) && !again.apply(slot(1), SlotEvent::Rebuilt));
}

#[test]
fn slots_refuse_requests_until_peers_confirm_the_data_directory_is_not_stale() {
    let mut table = SlotTable::default();
    table.close_until_confirmed();
    assert_eq!((table.status(slot(3)), table.unreadable()), (SlotStatus::Closed, SlotSet::all()));
    for slot in Slot::all() {
        assert!(table.apply(slot, SlotEvent::Confirmed));
    }
    assert_eq!(table, SlotTable::default());
}

/// Every later release must be able to read the stored table.
#[test]
fn the_stored_bytes_match_the_pinned_format() {
    let mut table = SlotTable::lost();
    table.release_unreplicated(&(16..=20).map(slot).collect());
    table.apply(slot(17), SlotEvent::Fenced);
    table.apply(slot(258), SlotEvent::CorruptionFound);
    let bytes = table.save().flatten().unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let pinned = "01\
                  0200000000000000\
                  10001400\
                  02010201\
                  0100000000000000\
                  02010201\
                  0200000000000000\
                  10001000\
                  12001400";
    assert_eq!(hex, pinned);
    assert_eq!(SlotTable::recover(Some(&Bytes::from_static(&[9]))), Err(SlotTableError::Version(Some(9))));
    let corrupt = SlotTable::recover(Some(&Bytes::from_static(&[1, 2])));
    assert!(matches!(corrupt, Err(SlotTableError::Corrupt(_))));
}
