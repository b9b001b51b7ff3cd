//! The outcome that the client reports for a write, for every combination of attempt outcomes.

use super::*;

/// Returns how many requests for the same write have arrived before this one.
fn arrivals() -> impl Fn(&ClientFrame) -> usize + Send + Sync {
    let seen = std::sync::Mutex::new(Vec::new());
    move |frame| {
        let (mut seen, operation) = (seen.lock().unwrap(), write_of(frame).operation);
        seen.push(operation);
        seen.iter().filter(|earlier| **earlier == operation).count() - 1
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScriptedReply {
    Committed,
    /// Some replica may have the write. Retryable.
    Unknown,
    /// The write was not applied. Retryable.
    NotApplied,
    /// The request was rejected. Retryable.
    Overloaded,
    /// The request was rejected. Not retryable.
    TooManySiblings,
    /// The connection breaks.
    HangUp,
    /// A response that does not decode.
    Garbage,
    /// A response of the wrong type.
    WrongKind,
}

impl ScriptedReply {
    const ALL: [ScriptedReply; 8] = [
        ScriptedReply::Committed,
        ScriptedReply::Unknown,
        ScriptedReply::NotApplied,
        ScriptedReply::Overloaded,
        ScriptedReply::TooManySiblings,
        ScriptedReply::HangUp,
        ScriptedReply::Garbage,
        ScriptedReply::WrongKind,
    ];

    fn reaction(self) -> Reaction {
        match self {
            ScriptedReply::Committed => Reaction::Answer(committed(1)),
            ScriptedReply::Unknown => Reaction::Answer(unknown(Code::Unavailable)),
            ScriptedReply::NotApplied => Reaction::Answer(scripted::written(
                Outcome::NotApplied,
                None,
                0,
                Some(Problem::new(Code::NotReady, "the replicas did not tell in time; nothing was written")),
            )),
            ScriptedReply::Overloaded => Reaction::Answer(refused(Code::Overloaded, "too much")),
            ScriptedReply::TooManySiblings => Reaction::Answer(refused(Code::TooManySiblings, "too many")),
            ScriptedReply::HangUp => Reaction::HangUp,
            ScriptedReply::Garbage => Reaction::Garbage,
            ScriptedReply::WrongKind => Reaction::Answer(value("not a write at all")),
        }
    }

    fn ends(self) -> bool {
        matches!(self, ScriptedReply::Committed | ScriptedReply::TooManySiblings)
    }

    fn is_explicit_refusal(self) -> bool {
        matches!(self, ScriptedReply::NotApplied | ScriptedReply::Overloaded | ScriptedReply::TooManySiblings)
    }
}

#[test]
fn retried_write_keeps_its_operation_id_and_counts_attempts() {
    let replies =
        [ScriptedReply::Overloaded, ScriptedReply::Unknown, ScriptedReply::HangUp, ScriptedReply::Committed];
    let earlier = arrivals();
    let cluster = Cluster::start(3, move |_, frame| replies[earlier(frame).min(3)].reaction());
    let client = cluster.client();
    let receipt = block_on(client.put_blind("k", "v").w(Level::All).sloppy().into_future()).unwrap();
    assert_eq!(receipt.attempt, 4);
    let writes = cluster.writes();
    // After a refusal, nodes have nothing to deduplicate.
    assert_eq!(writes.iter().map(|(_, write)| write.attempt).collect::<Vec<_>>(), [1, 1, 3, 4]);
    let operation = writes[0].1.operation;
    assert!(writes.iter().all(|(_, write)| write.operation == operation));
    assert!(writes.iter().all(|(_, write)| write.w == Level::All && write.sloppy));
    let age = operation.started.0 - NODE_TIME.0;
    assert!(age < 10_000, "operation ids carry node time: {operation:?}");
    let nodes: BTreeSet<usize> = writes[..3].iter().map(|(node, _)| *node).collect();
    assert_eq!(nodes.len(), 3, "each attempt goes to an untried node while any remain");

    block_on(client.put_blind("k", "v").into_future()).unwrap();
    assert_ne!(
        cluster.writes().last().unwrap().1.operation,
        operation,
        "a new write gets a new operation id"
    );
}

#[test]
fn late_failure_of_an_earlier_attempt_does_not_hide_the_error_that_ended_the_retries() {
    let earlier = arrivals();
    let cluster = Cluster::start(3, move |_, frame| match earlier(frame) {
        0 => Reaction::Later(Duration::from_secs(2), refused(Code::Overloaded, "too much")),
        _ => ScriptedReply::TooManySiblings.reaction(),
    });
    let put = cluster.client().put_blind("k", "v").deadline(Duration::from_secs(20));
    assert_eq!(block_on(put.into_future()).unwrap_err().problem().code, Code::TooManySiblings);
}

/// For every sequence of up to three attempts, the outcome is *committed* if any attempt was, *not applied*
/// only if all were explicitly rejected, and *unknown* otherwise.
#[test]
fn write_outcome_is_correct_for_every_sequence_of_attempts() {
    let reactions: Arc<std::sync::Mutex<Vec<ScriptedReply>>> = Arc::default();
    let (script, earlier) = (Arc::clone(&reactions), arrivals());
    let cluster = Cluster::start(3, move |_, frame| script.lock().unwrap()[earlier(frame)].reaction());
    let client = cluster.client();
    let mut sequences: Vec<Vec<ScriptedReply>> = vec![vec![]];
    for _ in 0..3 {
        let longer = |replies: &Vec<ScriptedReply>| {
            let may_go_on = replies.last().is_none_or(|last| !last.ends());
            let next: Vec<ScriptedReply> = if may_go_on { ScriptedReply::ALL.to_vec() } else { vec![] };
            next.into_iter().map(|reply| [replies.as_slice(), &[reply]].concat()).collect::<Vec<_>>()
        };
        let all: Vec<Vec<ScriptedReply>> = sequences.iter().flat_map(longer).collect();
        for replies in &all {
            let all_arrived_once = (0..20).any(|_| check_outcome(&client, &cluster, &reactions, replies));
            assert!(all_arrived_once, "{replies:?}: some attempt never arrived");
        }
        sequences = all;
    }
}

/// Runs one sequence. Returns whether every attempt arrived at a node.
fn check_outcome(
    client: &Client,
    cluster: &Cluster,
    reactions: &std::sync::Mutex<Vec<ScriptedReply>>,
    replies: &[ScriptedReply],
) -> bool {
    *reactions.lock().unwrap() = replies.to_vec();
    let before = cluster.writes().len();
    let put = client.put_blind("k", "v").attempts(replies.len() as u32);
    let outcome = block_on(put.deadline(Duration::from_secs(20)).into_future());
    // An attempt may be sent on a connection that an earlier one has just broken, and never arrive.
    let arrived = &replies[..cluster.writes().len() - before];
    let all_arrived = arrived.len() == replies.len();
    let all_refused = arrived.iter().all(|reply| reply.is_explicit_refusal());
    match outcome {
        Ok(_) => assert!(arrived.contains(&ScriptedReply::Committed), "{replies:?}"),
        Err(WriteError::NotApplied { .. }) => assert!(all_refused, "{replies:?}: {arrived:?}"),
        Err(error @ WriteError::Unknown(_)) => {
            assert!(!arrived.contains(&ScriptedReply::Committed), "{replies:?}");
            assert!(!all_refused || !all_arrived, "{replies:?}: {arrived:?}");
            // The message must not present the last attempt's outcome as that of the whole write.
            let text = error.to_string();
            let of_the_write = text.split(" attempts failed: ").next().unwrap();
            assert!(of_the_write.contains("not known") && !of_the_write.contains("nothing was"), "{text}");
        }
    }
    all_arrived
}

#[test]
fn unknown_write_reports_known_dot_and_acks() {
    let cluster = Cluster::start(3, |_, frame| match write_of(frame).attempt {
        1 => Reaction::Answer(scripted::written(
            Outcome::Unknown,
            Some(dot(9)),
            1,
            Some(problem(Code::Timeout)),
        )),
        _ => Reaction::Answer(refused(Code::TooManySiblings, "too many")),
    });
    let error = block_on(cluster.client().put_blind("k", "v").into_future()).unwrap_err();
    let WriteError::Unknown(unknown) = error else { panic!("{error}") };
    assert_eq!(unknown.dot, Some(dot(9)));
    assert_eq!(unknown.acks, [NodeId(1)]);
    assert_eq!((unknown.attempts, unknown.problem.code), (2, Code::TooManySiblings));
    // `answer` reports the problem of the attempt that may have been applied.
    let written = block_on(cluster.client().put_blind("k", "v").answer());
    assert_eq!((written.outcome, written.acks), (Outcome::Unknown, vec![NodeId(1)]));
    assert_eq!(written.problem.map(|problem| problem.code), Some(Code::Timeout));
}

#[test]
fn each_node_is_tried_once_when_not_waiting_for_replicas() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Key(KeyRequest::Read(_)) => {
            Reaction::Answer(refused(Code::Unavailable, "n4 and n5 cannot be reached"))
        }
        _ => Reaction::Answer(not_applied(Code::Unavailable)),
    });
    let client = cluster.client();
    let error = block_on(client.get("k").wait_for_owners(Duration::ZERO).into_future()).unwrap_err();
    assert!(error.to_string().contains("n4 and n5 cannot be reached"), "{error}");
    let error =
        block_on(client.put_blind("k", "v").wait_for_owners(Duration::ZERO).into_future()).unwrap_err();
    assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
    let asked: Vec<usize> = cluster.seen().iter().map(|(node, _)| *node).collect();
    assert_eq!(asked.len(), 6, "each request tries each node once: {asked:?}");
    assert_eq!(asked.into_iter().collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn sent_write_is_awaited_even_if_replicas_are_missing() {
    let cluster = Cluster::start(3, |_, frame| match write_of(frame).attempt {
        1 => Reaction::Later(Duration::from_millis(500), committed(1)),
        _ => Reaction::Answer(not_applied(Code::Unavailable)),
    });
    let mut options = cluster.options();
    // The client soon fails over to nodes that report missing replicas, and then waits this long.
    options.deadlines.patience = Duration::from_secs(2);
    let client = block_on(Client::connect(options)).unwrap();
    let put = client.put_blind("k", "v").wait_for_owners(Duration::ZERO);
    assert_eq!(block_on(put.into_future()).unwrap().attempt, 1);
}

#[test]
fn silent_node_is_awaited_briefly_if_replicas_are_missing() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Key(KeyRequest::Write(Write { attempt: 1, .. })) => Reaction::Silence,
        _ => Reaction::Answer(not_applied(Code::Unavailable)),
    });
    let mut options = cluster.options();
    options.deadlines.patience = Duration::from_millis(50);
    options.deadlines.request = Duration::from_secs(600);
    let client = cluster.dialled_client(options);
    let written = block_on(client.put_blind("k", "v").wait_for_owners(Duration::ZERO).answer());
    assert_eq!(written.outcome, Outcome::Unknown);
    let first =
        poll("the first attempt", || cluster.writes().into_iter().find(|(_, write)| write.attempt == 1));
    let silent = name(&format!("n{}", first.0 + 1));
    assert_eq!(written.problem.unwrap().message, format!("{silent} did not respond"));
}

#[test]
fn late_response_from_a_silent_coordinator_counts() {
    let cluster = Cluster::start(3, |_, frame| match write_of(frame).attempt {
        2 => Reaction::Later(Duration::from_secs(2), committed(1)),
        _ => Reaction::Silence,
    });
    let mut options = cluster.options();
    options.deadlines.patience = Duration::from_millis(50);
    let client = cluster.dialled_client(options);
    let receipt = block_on(client.put_blind("k", "v").attempts(3).into_future()).unwrap();
    assert_eq!(receipt.attempt, 2);
    let mut seen = poll("a second attempt", || Some(cluster.seen()).filter(|seen| seen.len() > 1));
    seen.sort_by_key(|(_, frame)| write_of(frame).attempt);
    let deadlines: Vec<u32> = seen.iter().map(|(_, frame)| frame.deadline_ms).collect();
    assert!(deadlines[0] <= 5_000 && deadlines.is_sorted_by(|a, b| a > b), "{deadlines:?}");
}

#[test]
fn late_commit_of_the_first_attempt_counts_while_a_retry_is_in_flight() {
    let cluster = Cluster::start(3, |_, frame| match write_of(frame).attempt {
        1 => Reaction::Later(Duration::from_secs(2), committed(1)),
        _ => Reaction::Silence,
    });
    let mut options = cluster.options();
    options.deadlines.patience = Duration::from_millis(50);
    let client = cluster.dialled_client(options);
    let receipt = block_on(client.put_blind("k", "v").attempts(2).into_future()).unwrap();
    assert_eq!((receipt.attempt, cluster.writes().len()), (1, 2));
}

#[test]
fn late_commit_of_the_first_attempt_counts_if_the_retries_were_too_old() {
    let cluster = Cluster::start(3, |_, frame| match write_of(frame).attempt {
        1 => Reaction::Later(Duration::from_secs(1), committed(1)),
        _ => Reaction::Answer(unknown(Code::OperationExpired)),
    });
    let mut options = cluster.options();
    options.deadlines.patience = Duration::from_millis(50);
    let receipt = block_on(cluster.dialled_client(options).put_blind("k", "v").into_future()).unwrap();
    assert_eq!(receipt.attempt, 1);
}

/// Writes a value with a TTL to nodes that give these responses in turn, and then commit. Returns whether each request
/// asked its node to check the client's estimate of node time.
fn checked_requests(nodes: usize, responses: Vec<starling_core::wire::client::Answer>) -> Vec<bool> {
    let responses = std::sync::Mutex::new(responses.into_iter());
    let next = move || responses.lock().unwrap().next().unwrap_or_else(|| committed(1));
    let cluster = Cluster::start(nodes, move |_, _| Reaction::Answer(next()));
    let mut options = cluster.options();
    options.deadlines.patience = Duration::from_secs(30);
    let put = cluster.dialled_client(options).put_blind("k", "v").ttl(Duration::from_secs(60));
    block_on(put.deadline(Duration::from_secs(30)).into_future()).unwrap();
    cluster.writes().iter().map(|(_, write)| write.sent.is_some()).collect()
}

#[test]
fn other_nodes_check_a_time_that_the_client_has_adopted_from_one() {
    let responses = vec![refused(Code::OperationExpired, "ahead"), scripted::not_applied(Code::Unavailable)];
    assert_eq!(checked_requests(3, responses), [true, false, true]);
}

#[test]
fn client_adopts_the_time_of_a_node_that_keeps_finding_its_writes_too_old() {
    // With more nodes, a failover on a busy machine would use up two responses in one operation.
    let checked = checked_requests(1, vec![scripted::not_applied(Code::OperationExpired); 20]);
    assert_eq!(checked.iter().position(|is_checked| !is_checked), Some(20));
}

#[test]
fn request_times_out_at_its_deadline() {
    let cluster = Cluster::start(3, |_, _| Reaction::Silence);
    let client = cluster.dialled_client(cluster.options());
    let Err(ReadError::Unavailable(problem)) = block_on(client.get("k").deadline(SHORT).into_future()) else {
        panic!("expected the read to time out")
    };
    assert_eq!(problem.code, Code::Timeout);
    assert!(problem.message.contains("300 ms from n"), "{problem}");
    let error = block_on(client.put_blind("k", "v").deadline(SHORT).into_future()).unwrap_err();
    assert!(matches!(error, WriteError::Unknown(_)), "{error}");
}

#[test]
fn final_refusal_is_not_retried() {
    let cluster = Cluster::start(3, |_, _| Reaction::Answer(refused(Code::Forbidden, "readers cannot")));
    let client = cluster.client();
    let error = block_on(client.put_blind("k", "v").into_future()).unwrap_err();
    assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
    let error = block_on(client.get("k").into_future()).unwrap_err();
    assert!(matches!(error, ReadError::Refused(_)), "{error}");
    assert_eq!(cluster.seen().len(), 2);
}

#[test]
fn oversized_value_is_refused_without_closing_the_connection() {
    let cluster = Cluster::start(3, |_, _| Reaction::Answer(committed(1)));
    let client = cluster.client();
    for (bytes, code) in [(3 << 20, Code::ValueTooLarge), (20 << 20, Code::ValueTooLarge)] {
        let error = block_on(client.put_blind("k", vec![0; bytes]).into_future()).unwrap_err();
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
        assert_eq!(error.problem().code, code);
    }
    let error = block_on(client.get(vec![0; 3 << 20]).into_future()).unwrap_err();
    assert_eq!(error.problem().code, Code::BadKey);
    assert!(cluster.seen().is_empty());
    block_on(client.put_blind("k", vec![0; 1 << 20]).into_future()).unwrap();
}

#[test]
fn throttled_writes_are_never_sent_and_report_not_applied() {
    let cluster = Cluster::start(3, |_, _| Reaction::Silence);
    let client = cluster.client();
    block_on(async {
        let mut under_way = Vec::new();
        for _ in 0..1_024 {
            let mut put = client.put_blind("early", "v").deadline(Duration::from_secs(50)).into_future();
            assert!(futures_lite::future::poll_once(&mut put).await.is_none());
            under_way.push(put);
        }
        let error = client.put_blind("late", "v").deadline(SHORT).await.unwrap_err();
        assert!(
            matches!(&error, WriteError::NotApplied { problem } if problem.code == Code::Overloaded),
            "{error}"
        );
    });
    assert!(cluster.writes().iter().all(|(_, write)| write.key == "early"));
}

#[test]
fn quorums_are_sloppy_only_on_request() {
    let store = ScriptedStore::default();
    let cluster = Cluster::start(3, move |_, frame| Reaction::Answer(store.answer(frame)));
    let client = cluster.client();
    let increment = || client.increment("k", 1);
    let cases = [
        (increment(), false),
        (increment().sloppy(), true),
        (increment().sloppy().strict(), false),
        (increment().sloppy().w(Level::All), true),
        (client.put_blind("k", "v"), false),
        (client.delete("k").sloppy(), false),
    ];
    for (number, (write, is_sloppy)) in cases.into_iter().enumerate() {
        block_on(write.into_future()).unwrap();
        assert_eq!(cluster.writes().last().unwrap().1.sloppy, is_sloppy, "case {number}");
    }
}
