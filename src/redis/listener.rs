//! Accepts connections, and drains them when the gateway stops.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use futures_lite::{FutureExt, future};
use starling_transport::Credentials;
use starling_transport::latch::Latch;
use starling_transport::listener::Listener;

use crate::Gateway;
use crate::connection::{Connection, Stream};
use crate::limits::DRAIN_TIMEOUT;
use crate::session::Session;

/// The pause after a failed `accept`, which usually means that the process has run out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(250);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A listener and its TLS settings.
pub struct Port {
    pub listener: Listener,
    /// Returns the certificate for a new connection. `None` disables TLS.
    pub credentials: Option<Box<dyn Fn() -> Credentials + Send + Sync>>,
}

pub(crate) async fn serve(ports: Vec<Port>, gateway: Arc<Gateway>, stop: impl Future<Output = ()>) {
    let stopping = Latch::default();
    let mut accepting = future::pending().boxed();
    for port in ports {
        accepting = accepting.or(port.accept_all(Arc::clone(&gateway), stopping.clone())).boxed();
    }
    let serving = async {
        gateway.value_limit.refresh(&gateway.client).await;
        future::or(accepting, gateway.value_limit.follow(&gateway.client)).await;
    };
    future::or(stop, serving).await;
    stopping.set();
    let drained = async {
        while gateway.metrics.open_connections() > 0 {
            Timer::after(DRAIN_POLL_INTERVAL).await;
        }
    };
    if async_std::future::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::warn!("stopping with commands in flight; they may or may not take effect");
    }
}

impl Port {
    async fn accept_all(self, gateway: Arc<Gateway>, stopping: Latch) {
        loop {
            if let Err(error) = self.accept(&gateway, &stopping).await {
                tracing::warn!(%error, "cannot accept a Redis connection");
                Timer::after(ACCEPT_RETRY_DELAY).await;
            }
            // Let an evicted connection close before the next one takes a file descriptor.
            future::yield_now().await;
        }
    }

    async fn accept(&self, gateway: &Arc<Gateway>, stopping: &Latch) -> io::Result<()> {
        let (socket, source) = self.listener.accept().await?;
        let Some(slot) = gateway.admission.admit(source, gateway.connections_max, usize::MAX) else {
            if self.credentials.is_none() {
                // The connection is closed whether or not the client receives this.
                let _ = socket.get_ref().send(b"-ERR max number of clients reached\r\n");
            }
            return Ok(());
        };
        if gateway.authenticator.is_none() {
            slot.authenticate();
        }
        let stream = match &self.credentials {
            Some(credentials) => Stream::encrypted(socket, &credentials())?,
            None => Stream::plain(socket),
        };
        let (id, open) = (gateway.metrics.count_opened() as i64, OpenConnection(Arc::clone(gateway)));
        let connection = Connection::new(stream, Session::new(Arc::clone(gateway), id), stopping.clone());
        gateway.spawn(async move {
            if let Err(error) = connection.run(slot).await {
                tracing::debug!(id, %error, "a Redis connection did not close cleanly");
            }
            drop(open);
        });
        Ok(())
    }
}

/// Counts a connection as closed when it is dropped.
struct OpenConnection(Arc<Gateway>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.metrics.count_closed();
    }
}
