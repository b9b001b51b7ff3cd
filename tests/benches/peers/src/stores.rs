//! The operations being measured, with a client for each store.

mod etcd;
pub(crate) mod garage;
mod starling;
mod valkey;

use bytes::Bytes;

use self::garage::Garage;
use self::valkey::Valkey;
pub(crate) use self::{etcd::Etcd, starling::Starling};
use crate::Error;
use crate::servers::Program;

/// The keys are numbered from zero. Values are random, so that no store can compress them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dataset {
    pub(crate) keys: u32,
    pub(crate) value_size: usize,
}

impl Dataset {
    fn random_value(self) -> Bytes {
        let mut value = vec![0; self.value_size];
        fastrand::fill(&mut value);
        value.into()
    }
}

/// Adds to the balance in the first bytes of a value.
fn credited(value: &[u8], amount: i64) -> Result<Bytes, Error> {
    let (balance, rest) = value.split_first_chunk().ok_or("a transfer needs values of at least 8 bytes")?;
    Ok([&i64::from_le_bytes(*balance).wrapping_add(amount).to_le_bytes()[..], rest].concat().into())
}

fn key_name(key: u32) -> Bytes {
    format!("bench:{key:08}").into()
}

/// Only `Insert` is used for new keys. Clients remember each key's version, so a write needs no read,
/// except in Garage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Insert,
    Put,
    Get,
    Cas,
    Transfer,
    Snapshot,
}

/// One worker's connection. Except in transactions, workers must not use the same key concurrently.
pub(crate) enum Connection {
    Starling(Starling),
    Etcd(Etcd),
    Garage(Garage),
    Valkey(Valkey),
}

impl Connection {
    /// Fails until all three nodes take part in writes.
    pub(crate) async fn open(program: Program, ports: [u16; 3], data: Dataset) -> Result<Connection, Error> {
        Ok(match program {
            Program::Starling => Connection::Starling(Starling::open(&ports, data).await?),
            Program::Etcd => Connection::Etcd(Etcd::open(ports, data).await?),
            Program::Garage => Connection::Garage(Garage::open(ports, data).await?),
            Program::Valkey | Program::Kvrocks => {
                Connection::Valkey(Valkey::open(program, ports[0], data).await?)
            }
        })
    }

    /// Starling and etcd multiplex all workers over shared sockets. A Garage or Valkey worker gets its own.
    pub(crate) async fn for_worker(&self) -> Result<Connection, Error> {
        Ok(match self {
            Connection::Starling(client) => Connection::Starling(client.clone()),
            Connection::Etcd(client) => Connection::Etcd(client.clone()),
            Connection::Garage(client) => Connection::Garage(client.connect_again().await?),
            Connection::Valkey(client) => Connection::Valkey(client.connect_again().await?),
        })
    }

    /// Several keys are allowed only in an insert, a transaction or a Valkey pipeline.
    pub(crate) async fn run(&mut self, operation: Operation, keys: &[u32]) -> Result<(), Error> {
        use Operation::{Cas, Get, Insert, Put, Snapshot, Transfer};
        match (self, operation, keys) {
            (Connection::Starling(client), Insert, _) => client.insert(keys).await,
            (Connection::Starling(client), Put, &[key]) => client.put(key).await,
            (Connection::Starling(client), Get, &[key]) => client.get(key).await.map(drop),
            (Connection::Starling(client), Cas, &[key]) => client.cas(key).await,
            (Connection::Starling(client), Transfer, &[from, to]) => client.transfer([from, to]).await,
            (Connection::Starling(client), Snapshot, _) => client.snapshot(keys).await.map(drop),
            (Connection::Etcd(client), Insert, _) => client.insert(keys).await,
            (Connection::Etcd(client), Put, &[key]) => client.put(key).await,
            (Connection::Etcd(client), Get, &[key]) => client.get(key).await,
            (Connection::Etcd(client), Cas, &[key]) => client.cas(key).await,
            (Connection::Etcd(client), Transfer, &[from, to]) => client.transfer([from, to]).await,
            (Connection::Etcd(client), Snapshot, _) => client.snapshot(keys).await.map(drop),
            (Connection::Garage(client), Insert, _) => client.insert(keys).await,
            (Connection::Garage(client), Put, &[key]) => client.put(key).await,
            (Connection::Garage(client), Get, &[key]) => client.get(key).await,
            (Connection::Valkey(client), Insert | Put, _) => client.set(keys).await,
            (Connection::Valkey(client), Get, _) => client.get(keys).await,
            _ => Err(format!("this client does not support {operation:?} of {} keys", keys.len()).into()),
        }
    }
}
