//! Sends the first steps of a transaction and no others, as a client would that dies.

use std::time::Duration;

use starling::client::{Bytes, Client, OperationId};
use starling::protocol::causality::{Basis, LockId, Staged, Step};
use starling::protocol::wire::client::Mutation;

/// Sets both keys to `value`, up to the locks or, with `commits`, the commit. Nodes do the rest after `patience`.
pub(crate) async fn abandon_transaction(
    client: &Client,
    keys: [&'static str; 2],
    value: &'static str,
    commits: bool,
    patience: Duration,
) {
    let owner =
        OperationId { started: client.node_time(), nonce: keys[0].bytes().map(u64::from).sum::<u64>() << 12 };
    let write = Some(Staged { value: Some(value.into()), expires: None, is_overwrite: true });
    let lock =
        |primary, staged| Step::Lock { owner, patience, primary, staged, basis: Basis::Unread, waits: true };
    let primary = send(client, keys[0], lock(None, None)).await;
    let secondary = send(client, keys[1], lock(Some(primary.clone()), write.clone())).await;
    if commits {
        send(client, keys[0], Step::Commit { dot: primary.dot, write, secondaries: vec![secondary] }).await;
    }
}

/// Returns the key's lock after the step. The client does not understand the response, because it expects that of a put.
/// So it does not retry either, although a node of a new cluster may still refuse the step.
async fn send(client: &Client, key: &'static str, step: Step) -> LockId {
    let mut answers = Vec::new();
    while answers.len() < 20 {
        let write = client.write(Bytes::from(key), Mutation::Step(Box::new(step.clone())));
        answers.push(write.attempts(1).answer().await.problem);
        let replicas = client.explain(key).await.expect("a node responds").replicas;
        if let Some(dot) = replicas.into_iter().find_map(|replica| Some(replica.record.ok()??.lock()?.dot)) {
            return LockId { key: key.into(), dot };
        }
        async_std::task::sleep(Duration::from_millis(100)).await;
    }
    panic!("{key} is not locked after {step:?}: {answers:?}");
}
