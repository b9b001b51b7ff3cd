//! Tests the client library against scripted nodes that are slow, faulty or down.
#![cfg(feature = "client")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod direct_reads;
#[cfg(feature = "cli")]
mod import;
mod limits;
mod listing_streams;
#[cfg(feature = "server")]
mod manual;
mod outcomes;
mod prefix_deletion;
mod public_api;
mod reading;
#[cfg(feature = "server")]
mod real;
mod scripted;
#[cfg(feature = "server")]
mod transactions;
mod updates;
mod watches;

use std::collections::BTreeSet;
use std::future::{Future, IntoFuture};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_std::task::block_on;
use bytes::Bytes;
use scripted::{
    Cluster, NODE_TIME, Reaction, ScriptedStore, committed, dot, found, member, not_applied, poll, problem,
    refused, status, token, unknown, value,
};
use starling::client::{
    AdminAnswer, AdminError, AdminRequest, AskError, Authority, Client, ClusterId, Code,
    CommittedWithConflict, ConnectError, ConnectOptions, Context, Level, Name, NodeId, Outcome, Problem,
    ReadError, Role, Sibling, UnmergedReason, UpdateError, Updated, WriteError,
};
use starling::protocol::wire::client::{
    Answer, ClientFrame, KeyRequest, ListedKeys, NodeRequest, RangeRequest, Request, ServerRequest, Write,
};

const SHORT: Duration = Duration::from_millis(300);

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn write_of(frame: &ClientFrame) -> &Write {
    match &frame.request {
        Request::Key(KeyRequest::Write(write)) => write,
        other => panic!("expected a write, got {other:?}"),
    }
}

/// A typical application. It must work on every runtime.
async fn read_and_write(options: ConnectOptions) {
    let client = Client::connect(options).await.unwrap();
    client.put_blind("k", "a").await.unwrap();
    client.update("k", |values: &[Bytes]| [values.concat().as_slice(), b"b"].concat()).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().single().unwrap().unwrap(), "ab");
    client.close().await;
}

fn is_send<F: Future + Send>(future: F) -> F {
    future
}

#[test]
fn client_works_on_tokio() {
    let store = ScriptedStore::default();
    let cluster = Cluster::start(3, move |_, frame| Reaction::Answer(store.answer(frame)));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    // The runtime's timers and sockets are disabled: the client does not use them.
    runtime.block_on(async {
        tokio::spawn(is_send(read_and_write(cluster.options()))).await.unwrap();
    });
}

#[test]
fn client_works_on_async_std() {
    let store = ScriptedStore::default();
    let cluster = Cluster::start(3, move |_, frame| Reaction::Answer(store.answer(frame)));
    block_on(async_std::task::spawn(is_send(read_and_write(cluster.options()))));
}
