//! Compares bincode with named MessagePack on the messages of a put and a get: `cargo bench --bench wire`.
//!
//! `Replicate` is left out, because a record has only a bincode encoding.

use std::hint::black_box;
use std::time::Instant;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling::protocol::causality::{ContextToken, Dot, OperationId, RecordHash, Sibling};
use starling::protocol::codec;
use starling::protocol::id::{Actor, GcEpoch, Lsn, NodeId, RequestId};
use starling::protocol::ring::view::SlotDigest;
use starling::protocol::time::{Timestamp, WallTime};
use starling::protocol::wire::boot::LogProgress;
use starling::protocol::wire::client::{
    Answer, AnswerFrame, ClientFrame, Level, Mutation, Outcome, Read, ReadAnswer, Request, Write, Written,
};
use starling::protocol::wire::digest_read::Equal;
use starling::protocol::wire::peer::PeerMessage;

/// An id or a hash, which MessagePack cannot shorten.
const RANDOM: u64 = 0x9e37_79b9_7f4a_7c15;

/// The best of five rounds, in nanoseconds per call.
#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
fn time(mut call: impl FnMut()) -> u128 {
    const CALLS: u128 = 100_000;
    let round = |_| {
        let start = Instant::now();
        (0..CALLS).for_each(|_| call());
        start.elapsed().as_nanos() / CALLS
    };
    (0..5).map(round).min().unwrap_or_default()
}

fn compare<T: Serialize + DeserializeOwned>(name: &str, message: &T) {
    let (mut fixed, mut named) = (Vec::new(), Vec::new());
    let fixed_ns = time(|| {
        fixed.clear();
        codec::encode_into(black_box(message), &mut fixed);
        assert!(black_box(codec::decode::<T>(&fixed)).is_ok());
    });
    let named_ns = time(|| {
        named.clear();
        codec::encode_named_into(black_box(message), &mut named);
        assert!(black_box(codec::decode_named::<T>(&named)).is_ok());
    });
    println!("{name:<14}{fixed_ns:>8} ns{:>6} B{named_ns:>8} ns{:>6} B", fixed.len(), named.len());
}

fn main() {
    let (key, value) = (Bytes::from("user:1234567"), Bytes::from(vec![7; 100]));
    let context = Some(ContextToken::from(Bytes::from(vec![7; 50])));
    let (dot, nodes) = (Dot { actor: Actor(RANDOM), at: Timestamp(RANDOM) }, vec![NodeId(RANDOM); 2]);
    let (request, progress) = (RequestId(1 << 20), LogProgress { nonce: RANDOM, position: Lsn(1 << 20) });
    let (hash, epoch) = (RecordHash(RANDOM.into()), GcEpoch(1));
    let ask = |request| ClientFrame { id: 1 << 20, deadline_ms: 5_000, request };
    let answer = |answer| AnswerFrame { id: 1 << 20, answer };

    let write = Write {
        is_keyed: false,
        has_read: false,
        key: key.clone(),
        mutation: Mutation::plain(Some(value.clone()), context.clone()),
        operation: OperationId { started: WallTime(1 << 40), nonce: RANDOM },
        attempt: 1,
        w: Level::Majority,
        sloppy: false,
        sent: None,
    };
    let written = Written {
        outcome: Outcome::Committed,
        context: context.clone(),
        dot: Some(dot),
        siblings: 1,
        acks: nodes.clone(),
        hinted: Vec::new(),
        problem: None,
        found: None,
    };
    let values = vec![Sibling { dot, value: Some(value) }];
    let read = ReadAnswer { available: true, values, context, replies: nodes, ..ReadAnswer::default() };
    let (digest, known) = (SlotDigest(RANDOM), Some(hash));
    let fetch =
        PeerMessage::Fetch { request, digest, key: key.clone(), known, wants_time: false, attempt: None };
    let equal = Equal { request, hash, raised: epoch, committed: epoch, progress, time: None };

    println!("{:<14}{:>19}{:>19}", "encode+decode", "bincode", "MessagePack");
    compare("put", &ask(Request::from(write)));
    compare("stored", &PeerMessage::Stored { request, entry: dot.at, progress, time: None });
    compare("put response", &answer(Answer::Written(written)));
    compare("get", &ask(Request::from(Read::new(key, Level::Majority))));
    compare("fetch", &fetch);
    compare("equal", &PeerMessage::Equal(equal));
    compare("get response", &answer(Answer::Read(read)));
}
