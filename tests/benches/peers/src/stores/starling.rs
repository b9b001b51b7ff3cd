//! Starling's client. A write is acknowledged once a majority has synced it, and a get reads a majority.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use starling::client::{
    Authority, Client, Condition, ConnectOptions, Context, Decided, Entries, Level, Reading, Role,
};
use starling::protocol::wire::insert::Insertion;

use super::{Dataset, credited, key_name};
use crate::Error;

/// Longer than the default, so that a stall shows up as latency instead of ending the run.
const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Starling {
    client: Client,
    data: Dataset,
    /// Indexed by key.
    latest: Arc<[Mutex<Latest>]>,
}

/// Identifies a key's current value. The token is copied, so that it does not keep a response buffer alive.
#[derive(Default)]
struct Latest {
    token: Vec<u8>,
    version: Option<u64>,
}

impl Starling {
    pub(crate) async fn connect(ports: &[u16]) -> Result<Client, Error> {
        let issued = Authority::load_or_create_development()?.issue_client("peers", Role::Writer)?;
        let nodes = ports.iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, *port)));
        let mut options = ConnectOptions::new(Vec::from_iter(nodes), issued.credentials()?);
        options.deadlines.request = DEADLINE;
        Ok(Client::connect(options).await?)
    }

    pub(crate) async fn open(ports: &[u16], data: Dataset) -> Result<Starling, Error> {
        let client = Starling::connect(ports).await?;
        client.put_blind("ready", "yes").w(Level::All).await?;
        Ok(Starling { client, data, latest: (0..data.keys).map(|_| Mutex::default()).collect() })
    }

    /// A bulk insert returns no contexts, so this reads the keys back while they are still in the memtable.
    pub(super) async fn insert(&self, keys: &[u32]) -> Result<(), Error> {
        let entries: Vec<_> = keys.iter().map(|key| (key_name(*key), self.data.random_value())).collect();
        let (outcomes, operation) = self.client.insert(&entries, Level::All).await;
        let mut retries = Vec::new();
        for ((name, value), outcome) in entries.into_iter().zip(outcomes) {
            if !matches!(outcome, Insertion::Committed(_)) {
                retries.push(self.client.put_blind(name, value).w(Level::All).repeating(operation));
            }
        }
        for result in self.client.batch(retries).await {
            result?;
        }
        let reads: Vec<_> = keys.iter().map(|key| self.get(*key)).collect();
        for (key, reading) in keys.iter().zip(self.client.batch(reads).await) {
            let reading = reading?;
            self.remember(*key, reading.context(), reading.version());
        }
        Ok(())
    }

    pub(super) async fn put(&self, key: u32) -> Result<(), Error> {
        let token = Bytes::copy_from_slice(&self.latest(key).token);
        let context = Context::from_token(key_name(key), Some(token.into()));
        let receipt = self.client.put_with(&context, self.data.random_value()).await?;
        match (receipt.siblings, receipt.attempt) {
            (1, 1) => self.remember(key, &receipt.context, receipt.version()),
            // The receipt of a retry may be incomplete. The read also fails the run if there are siblings.
            _ => {
                let reading = self.get(key).await?;
                self.remember(key, reading.context(), reading.version());
            }
        }
        Ok(())
    }

    pub(super) async fn get(&self, key: u32) -> Result<Reading, Error> {
        let reading = self.client.get(key_name(key)).await?;
        match reading.values().len() {
            1 => Ok(reading),
            values => Err(format!("key {key} has {values} values, expected one").into()),
        }
    }

    pub(super) async fn cas(&self, key: u32) -> Result<(), Error> {
        let version = self.latest(key).version.ok_or("the previous write returned no version")?;
        let put = self.client.put_if(key_name(key), Condition::Version(version), self.data.random_value());
        let Decided::Done(receipt) = put.await? else {
            return Err(format!("CAS failed: key {key} is not at version {version}").into());
        };
        self.remember(key, &receipt.context, receipt.version());
        Ok(())
    }

    pub(super) async fn transfer(&self, keys: [u32; 2]) -> Result<(), Error> {
        let names = keys.map(key_name);
        let transaction = self.client.transaction(&names);
        let transfer = move |entries: &mut Entries| {
            for (name, amount) in names.iter().zip([-1, 1]) {
                let value = credited(entries[name].value().ok_or("an account is missing")?, amount)?;
                entries[name].set(value);
            }
            Ok(())
        };
        transaction.run(transfer).await
    }

    pub(super) async fn snapshot(&self, keys: &[u32]) -> Result<Vec<Reading>, Error> {
        let readings = self.client.get_many(keys.iter().map(|key| key_name(*key))).consistent().await?;
        let is_whole = readings.iter().all(|reading| reading.values().len() == 1);
        if is_whole { Ok(readings) } else { Err(format!("one of the keys {keys:?} is missing").into()) }
    }

    fn latest(&self, key: u32) -> MutexGuard<'_, Latest> {
        self.latest[key as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remember(&self, key: u32, context: &Context, version: Option<u64>) {
        let mut latest = self.latest(key);
        context.token().map_or(&[][..], |token| token.as_bytes()).clone_into(&mut latest.token);
        latest.version = version;
    }
}
