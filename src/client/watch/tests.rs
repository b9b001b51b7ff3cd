//! Tests of the client's side of a watch.

use std::pin::pin;

use bytes::Bytes;
use futures_lite::future::{self, FutureExt, block_on};

use super::expiries::Expiries;
use super::filter::KEYS_MIN;
use super::state::{UNREAD_KEYS_MAX, WatchState};
use crate::lock::lock;
use crate::results::reading::Reading;
use crate::watch_group::Groups;
use crate::watch_group::reads::SharedReads;
use starling_core::causality::{ClusterSecret, ContextToken, Dot, Sibling, VersionVector};
use starling_core::id::{Actor, ClusterId, NodeId};
use starling_core::ring::version::RingVersion;
use starling_core::rng::Rng;
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::changes::{ChangePage, Checkpoint, KeyChange, Lineage, WatchCursor};
use starling_core::wire::client::{ListedKeys, ReadAnswer};

const KEY: Bytes = Bytes::from_static(b"k");

/// Builds a dot from a number: the number is the timestamp, and its last digit is the actor.
fn dot(write: u64) -> Dot {
    Dot { actor: Actor(write % 10), at: Timestamp(write) }
}

fn dots(writes: &[u64]) -> VersionVector {
    writes.iter().copied().map(dot).collect()
}

fn state(values: &[u64], context: &[u64]) -> ReadAnswer {
    let secret = ClusterSecret::draw(&mut Rng::from_number(1));
    let sibling = |write: &u64| Sibling { dot: dot(*write), value: Some(write.to_string().into()) };
    ReadAnswer {
        available: true,
        values: values.iter().map(sibling).collect(),
        deleted: false,
        context: Some(ContextToken::seal(&dots(context), &KEY, &secret)),
        replies: Vec::new(),
        problem: None,
        expires: None,
        others_expire: Vec::new(),
        is_lease: false,
        has_expired: false,
        revision: None,
        fields: Vec::new(),
    }
}

fn expiring(state: ReadAnswer, at: u64) -> ReadAnswer {
    ReadAnswer { expires: Some(WallTime(at)), ..state }
}

fn page(now: u64) -> ChangePage {
    let (cluster, ring, logs) = (ClusterId(1), RingVersion::FIRST, Default::default());
    let cursor = WatchCursor {
        cluster,
        ring,
        caught_up_at: WallTime(now),
        logs,
        most_replicas: None,
        undecided_through: None,
    };
    let (changes, undecided, collected) = Default::default();
    ChangePage {
        changes,
        undecided,
        collected,
        pending: Some(Vec::new()),
        has_gaps: false,
        cursor,
        is_reset: false,
        has_more: false,
    }
}

fn member(groups: &Groups, after: Option<Checkpoint>) -> WatchState {
    WatchState::new(Bytes::new(), after, Expiries::join(groups, Bytes::new()))
}

fn watch() -> WatchState {
    member(&Groups::default(), None)
}

/// Whether a logged state is delivered.
fn log(watch: &mut WatchState, state: ReadAnswer, lineage: Option<Lineage>) -> bool {
    !marks(watch, vec![KeyChange { state, lineage, ..change(&[], &[]) }]).is_empty()
}

fn change(values: &[u64], context: &[u64]) -> KeyChange {
    let (state, lineage) = (state(values, context), Some(Lineage::Plain(dots(values))));
    KeyChange { key: KEY, state, lineage, has_skipped: false, may_repeat: false }
}

/// For each change that a page delivers, whether it is marked.
fn marks(watch: &mut WatchState, changes: Vec<KeyChange>) -> Vec<bool> {
    watch.on_page(ChangePage { changes, ..page(0) }).iter().map(|change| change.has_skipped).collect()
}

/// Whether a read is delivered, at once or after the next poll.
fn deliver(watch: &mut WatchState, key: &Bytes, state: &ReadAnswer) -> bool {
    watch.on_read(key.clone(), state.clone()).is_some() || !watch.on_page(page(0)).is_empty()
}

fn plain(watch: &mut WatchState, values: &[u64], context: &[u64]) -> bool {
    log(watch, state(values, context), Some(Lineage::Plain(dots(values))))
}

fn register(watch: &mut WatchState, version: u64, context: &[u64]) -> bool {
    log(watch, state(&[version], context), Some(Lineage::Register(Timestamp(version))))
}

/// Whether the read of an undecided key is delivered.
fn read(watch: &mut WatchState, state: ReadAnswer) -> bool {
    watch.on_page(ChangePage { undecided: vec![KEY], ..page(0) });
    watch.on_read(KEY, state).inspect(|change| assert!(change.has_skipped)).is_some()
}

fn reads(watch: &WatchState) -> bool {
    watch.unread().next().is_some()
}

#[test]
fn register_that_forgets_a_writer_does_not_go_backwards() {
    let watch = &mut watch();
    assert!(register(watch, 21, &[13, 21]));
    assert!(register(watch, 31, &[31]));
    assert!(!register(watch, 21, &[13, 21]) && !register(watch, 31, &[31]) && !reads(watch));
    assert!(read(watch, state(&[52], &[52])));
    assert!(!register(watch, 41, &[41]));
    assert!(!log(watch, state(&[41], &[41]), None), "without a lineage");
    assert!(register(watch, 61, &[61]));
}

#[test]
fn lagging_log_does_not_bring_back_a_superseded_value() {
    let watch = &mut watch();
    assert!(plain(watch, &[11], &[11]) && read(watch, state(&[22], &[11, 22])));
    assert!(!plain(watch, &[11], &[11]) && !reads(watch));
    assert!(!plain(watch, &[11, 33], &[11, 33]) && reads(watch));
    assert!(plain(watch, &[22, 33], &[11, 22, 33]));
    assert!(!read(watch, state(&[22, 33], &[11, 22, 33])));
}

#[test]
fn order_survives_compaction_and_tombstone_gc() {
    let watch = &mut watch();
    assert!(plain(watch, &[22], &[11, 22]) && plain(watch, &[33], &[22, 33]));
    assert!(!plain(watch, &[22], &[11, 22]));
    assert!(log(watch, state(&[], &[33, 44]), Some(Lineage::Plain(dots(&[44])))));
    assert!(plain(watch, &[55], &[55]), "written again after its tombstone was removed");
    assert!(read(watch, state(&[], &[])));
    let repeated = KeyChange { may_repeat: true, ..change(&[65], &[65]) };
    assert!(marks(watch, vec![repeated]).is_empty() && reads(watch), "may be older than the read");
    assert!(plain(watch, &[65], &[65]));
}

#[test]
fn read_with_a_compacted_context_corrects_the_values() {
    let watch = &mut watch();
    assert!(plain(watch, &[33], &[11, 22, 33]));
    assert!(read(watch, state(&[33], &[33])), "GC may have removed the traces of other states");
    assert!(!read(watch, state(&[33], &[33])));
    assert!(read(watch, state(&[22, 33], &[22, 33])));
}

#[test]
fn read_is_delivered_although_gc_has_removed_the_later_writes_from_its_context() {
    for (before, why) in [(&[22][..], "a counter's sums were combined"), (&[11, 22], "a sibling was deleted")]
    {
        let watch = &mut watch();
        assert!(log(watch, state(before, &[11, 22]), Some(Lineage::Plain(dots(&[11, 22])))));
        assert!(read(watch, state(&[11], &[11])), "{why}");
        assert!(!read(watch, state(&[11], &[11])));
    }
}

#[test]
fn checkpoints_carry_undecided_keys_while_the_watch_is_behind() {
    let mut watch = watch();
    watch.on_page(ChangePage { undecided: vec![KEY], has_more: true, ..page(0) });
    assert!(!reads(&watch));
    let mut resumed = member(&Groups::default(), Some(watch.checkpoint().unwrap()));
    resumed.on_page(page(0));
    assert!(resumed.checkpoint().is_none() && reads(&resumed));
    assert!(deliver(&mut resumed, &KEY, &state(&[11], &[11])));
    assert!(resumed.checkpoint().unwrap().undecided.is_empty());

    let undecided = (0..1_000).map(|number| number.to_string().into()).collect();
    watch.on_page(ChangePage { undecided, has_more: true, ..page(0) });
    assert!(watch.checkpoint().is_none() && !reads(&watch), "a read would be far ahead of the logs");
    watch.on_page(page(0));
    assert!(reads(&watch));
}

#[test]
fn watch_that_never_gets_to_read_its_undecided_keys_starts_again() {
    let mut watch = watch();
    let undecided = (0..UNREAD_KEYS_MAX).map(|number| number.to_string().into()).collect();
    watch.on_page(ChangePage { undecided, has_more: true, ..page(0) });
    assert!(watch.must_reset() && watch.poll().cursor.is_none());
}

#[test]
fn next_event_after_a_skip_is_marked() {
    let watch = &mut watch();
    let skip = KeyChange { has_skipped: true, ..change(&[31], &[31]) };
    assert_eq!(marks(watch, vec![change(&[11], &[11]), skip, change(&[41], &[41])]), [false, true, false]);
    let unordered = change(&[42], &[31, 42]);
    assert_eq!(marks(watch, vec![unordered, change(&[52], &[41, 52])]), [true]);
    assert!(!reads(watch), "the later state has settled the order");
    watch.on_page(ChangePage { undecided: vec![KEY], has_more: true, ..page(0) });
    assert_eq!(marks(watch, vec![change(&[62], &[41, 62])]), [true], "the logs were faster than the read");
}

#[test]
fn read_for_an_expiry_does_not_overtake_the_logs() {
    let watch = &mut watch();
    assert!(log(watch, expiring(state(&[11], &[11]), 100), None));
    watch.on_page(page(100));
    assert!(watch.on_read(KEY, state(&[31], &[31])).is_none());
    for pending in [None, Some(vec![KEY])] {
        assert!(watch.on_page(ChangePage { pending, ..page(0) }).is_empty() && watch.checkpoint().is_none());
    }
    assert_eq!(marks(watch, vec![change(&[21], &[21])]), [false]);
    assert_eq!(marks(watch, vec![change(&[31], &[31])]), [false]);
    assert!(watch.checkpoint().is_some());
}

#[test]
fn existing_key_is_reported_once_the_logs_have_nothing_for_it() {
    for has_gaps in [false, true] {
        let watch = &mut watch();
        watch.on_page(ChangePage { is_reset: true, ..page(0) });
        watch.on_listed(ListedKeys { keys: vec![KEY], undecided: Vec::new(), through: None });
        assert!(watch.on_read(KEY, state(&[11], &[11])).is_none() && watch.checkpoint().is_none());
        let changes = watch.on_page(ChangePage { has_gaps, ..page(0) });
        assert!(matches!(&changes[..], [change] if change.has_skipped == has_gaps));
        assert!(watch.checkpoint().is_some());
    }
}

#[test]
fn forgotten_key_does_not_go_backwards() {
    let watch = &mut watch();
    let of = |key: String, change| KeyChange { key: key.into(), ..change };
    assert!(read(watch, state(&[31], &[31])));
    let other = change(&[51], &[51]);
    for round in 0..2 {
        let others = (0..KEYS_MIN).map(|number| of(format!("{round}/{number}"), other.clone()));
        assert_eq!(marks(watch, others.collect()).len(), KEYS_MIN);
    }
    assert!(!plain(watch, &[21], &[21]) && reads(watch), "the read was ahead of the logs");
    let repeated = KeyChange { may_repeat: true, ..change(&[41], &[41]) };
    assert!(marks(watch, vec![of("0/0".into(), repeated)]).is_empty());
    assert_eq!(marks(watch, vec![of("new".into(), change(&[41], &[41]))]), [false]);
}

#[test]
fn expiry_is_reported_once_although_clocks_differ() {
    let (watch, value) = (&mut watch(), || expiring(state(&[21], &[13, 21]), 100));
    assert!(log(watch, value(), None));
    watch.on_page(page(99));
    assert!(!reads(watch));
    watch.on_page(page(100));
    assert!(reads(watch) && !deliver(watch, &KEY, &value()));
    watch.on_page(page(101));
    assert!(reads(watch) && deliver(watch, &KEY, &state(&[], &[21])), "the context has shrunk meanwhile");
    assert!(!log(watch, expiring(state(&[21], &[21]), 100), None));
    watch.on_page(ChangePage { collected: vec![KEY], ..page(0) });
    assert!(!reads(watch));
}

#[test]
fn only_a_resumed_watch_reports_keys_that_expired_before_it_started() {
    let mut first = watch();
    first.on_page(page(0));
    for (mut watch, is_resumed) in [(member(&Groups::default(), first.checkpoint()), true), (watch(), false)]
    {
        watch.on_page(ChangePage { collected: vec!["gone".into()], ..page(0) });
        assert_eq!(reads(&watch) && deliver(&mut watch, &"gone".into(), &state(&[], &[])), is_resumed);
        assert!(watch.listing().is_some());
        watch.on_listed(ListedKeys { keys: vec![KEY, "later".into()], undecided: vec![0, 1], through: None });
        assert_eq!(deliver(&mut watch, &KEY, &state(&[], &[11])), is_resumed);
        assert!(!deliver(&mut watch, &"later".into(), &expiring(state(&[11], &[11]), 100)));
        watch.on_page(page(100));
        assert!(reads(&watch) && deliver(&mut watch, &"later".into(), &state(&[], &[11])));
    }
}

#[test]
fn resumed_watch_reports_a_map_that_may_have_lost_a_field() {
    let mut first = watch();
    first.on_page(page(0));
    let mut watch = member(&Groups::default(), first.checkpoint());
    watch.on_page(page(0));
    watch.on_listed(ListedKeys { keys: vec![KEY], undecided: vec![0], through: None });
    let fields = vec![starling_core::causality::FieldTag { dot: dot(11), name_len: 1 }];
    assert!(deliver(&mut watch, &KEY, &ReadAnswer { fields, ..expiring(state(&[11], &[11, 22]), 100) }));
}

#[test]
fn counter_does_not_return_to_its_total_from_before_an_expiry() {
    let (watch, total) = (&mut watch(), || expiring(state(&[11], &[11, 22]), 100));
    assert!(log(watch, total(), None));
    watch.on_page(page(100));
    assert!(reads(watch) && deliver(watch, &KEY, &state(&[22], &[11, 22])));
    assert!(!read(watch, total()), "from a node whose clock is behind");
}

#[test]
fn equal_timers_are_stored_once_but_each_watch_cancels_only_its_own() {
    let groups = Groups::default();
    let (group, _) = groups.join();
    let timers = || lock(&group.timers).len();
    let mut watches = [(); 3].map(|()| member(&groups, None));
    for watch in &mut watches {
        assert!(log(watch, expiring(state(&[11], &[11]), 100), None));
    }
    assert_eq!(timers(), 1);
    let [mut ahead, mut behind, closed] = watches;
    assert!(log(&mut ahead, expiring(state(&[21], &[21]), 200), None));
    drop(closed);
    ahead.on_page(page(100));
    behind.on_page(page(100));
    assert!(!reads(&ahead) && reads(&behind) && timers() == 1);
    ahead.reset();
    assert_eq!(timers(), 0);
    let crowd = Vec::from_iter((0..200).map(|_| groups.join()));
    assert!(!std::sync::Arc::ptr_eq(&crowd[199].0, &group), "a full group is followed by another");
}

#[test]
fn scan_adopts_timers_only_from_a_watch_that_has_caught_up_since_it_started() {
    let groups = Groups::default();
    let mut first = member(&groups, None);
    let fields = vec![starling_core::causality::FieldTag { dot: dot(11), name_len: 1 }];
    log(&mut first, ReadAnswer { fields, ..expiring(state(&[11], &[11]), 100) }, None);
    let [mut new, mut resumed] = [None, first.checkpoint()].map(|after| {
        let mut watch = member(&groups, after);
        watch.on_page(page(0));
        watch.on_listed(ListedKeys { keys: vec![KEY], undecided: vec![0], through: None });
        watch
    });
    let must_read = |watch: &mut WatchState| {
        watch.adopt_timers(Moment(5));
        reads(watch)
    };
    first.offer_timers(Moment(4));
    assert!(must_read(&mut new), "the key may have changed in between");
    first.on_page(ChangePage { has_more: true, ..page(0) });
    first.offer_timers(Moment(6));
    assert!(must_read(&mut new), "the first watch is behind");
    first.on_page(page(0));
    first.offer_timers(Moment(7));
    assert!(!must_read(&mut new) && must_read(&mut resumed));
    drop(first);
    new.on_page(page(100));
    assert!(reads(&new) && deliver(&mut new, &KEY, &state(&[], &[11])));
}

#[test]
fn read_is_shared_unless_it_may_be_outdated() {
    let shared = SharedReads::default();
    // The coordinator shows whose read it was.
    let read = |since, now, values: &[u64]| {
        let reading = Reading::new(KEY, state(values, &[11]), NodeId(now));
        let get = async move {
            future::yield_now().await;
            Ok(reading)
        };
        shared.read(KEY, Moment(since), Moment(now), get.boxed())
    };
    let reader = |since, now, values| block_on(read(since, now, values)).unwrap().coordinator().0;
    let mut suspended = pin!(read(0, 1, &[11]));
    assert!(block_on(future::poll_once(&mut suspended)).is_none());
    assert_eq!(reader(0, 2, &[11]), 1, "in flight");
    assert_eq!(reader(0, 3, &[]), 3, "values are not kept");
    assert_eq!(reader(0, 4, &[]), 3, "an absence is");
    assert_eq!(reader(3, 5, &[]), 5, "it began before this watch");
    shared.forget([KEY].iter(), Moment(6));
    assert_eq!(reader(0, 7, &[]), 7, "the key has changed");
    assert_eq!(reader(0, 2_000_000, &[]), 2_000_000, "it is too old");
}
