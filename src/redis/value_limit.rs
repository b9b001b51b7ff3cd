//! The cluster's limit on the size of a value. The gateway checks it first, so that an oversized value fails only
//! its own command, and not the others that share its update.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_io::Timer;
use async_std::future::timeout;
use starling_client::Client;

use crate::limits::VALUE_BYTES_MAX;

/// The limit can change while the nodes run.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct ValueLimit(AtomicUsize);

impl ValueLimit {
    /// Until a node has reported the limit, only the nodes enforce it.
    pub(crate) fn new() -> ValueLimit {
        ValueLimit(VALUE_BYTES_MAX.into())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) async fn refresh(&self, client: &Client) {
        if let Ok(Some(bytes)) = timeout(REFRESH_TIMEOUT, ask(client)).await {
            self.0.store(bytes, Ordering::Relaxed);
        }
    }

    /// Never returns.
    pub(crate) async fn follow(&self, client: &Client) {
        loop {
            Timer::after(REFRESH_INTERVAL).await;
            self.refresh(client).await;
        }
    }
}

async fn ask(client: &Client) -> Option<usize> {
    let responding = client.name_of(client.topology().await.ok()?.node)?;
    client.settings(&responding).await.ok()?.values.get("limits.value_bytes_max")?.parse().ok()
}
