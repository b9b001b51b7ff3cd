//! Accepts connections, and drains them when the gateway stops.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_io::Timer;
use async_std::channel::{Receiver, bounded};
use futures_lite::future;
use starling_transport::listener::Listener;

use crate::Gateway;
use crate::connection::Connection;
use crate::limits::DRAIN_TIMEOUT;
use crate::session::Session;

/// The pause after a failed `accept`, which usually means that the process has run out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(250);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) async fn serve(listener: Listener, gateway: Arc<Gateway>, stop: impl Future<Output = ()>) {
    let (running, stopping) = bounded(1);
    let accept_all = async {
        for id in 1.. {
            if let Err(error) = accept(&listener, &gateway, id, &stopping).await {
                tracing::warn!(%error, "cannot accept a Redis connection");
                Timer::after(ACCEPT_RETRY_DELAY).await;
            }
        }
    };
    future::or(stop, accept_all).await;
    drop(listener);
    running.close();
    let drained = async {
        while gateway.connections.load(Ordering::Relaxed) > 0 {
            Timer::after(DRAIN_POLL_INTERVAL).await;
        }
    };
    if async_std::future::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::warn!("stopping with commands in flight; they may or may not take effect");
    }
}

async fn accept(
    listener: &Listener,
    gateway: &Arc<Gateway>,
    id: i64,
    stopping: &Receiver<()>,
) -> io::Result<()> {
    let (socket, _) = listener.accept().await?;
    let Some(permit) = Permit::acquire(gateway) else {
        // The connection is closed whether or not the client receives this.
        let _ = socket.get_ref().send(b"-ERR max number of clients reached\r\n");
        return Ok(());
    };
    let connection = Connection::new(socket, Session::new(Arc::clone(gateway), id), stopping.clone());
    async_std::task::spawn(async move {
        if let Err(error) = connection.run().await {
            tracing::debug!(id, %error, "a Redis connection did not close cleanly");
        }
        drop(permit);
    });
    Ok(())
}

/// Counts one connection against the limit until it is dropped.
struct Permit(Arc<Gateway>);

impl Permit {
    fn acquire(gateway: &Arc<Gateway>) -> Option<Permit> {
        let increment = |count| (count < gateway.connections_max).then_some(count + 1);
        gateway.connections.fetch_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok()?;
        Some(Permit(Arc::clone(gateway)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
