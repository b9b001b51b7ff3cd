//! Accepts connections on a loopback port or a Unix socket, and drains them when the gateway stops.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, fs};

use async_io::{Async, Timer};
use async_std::channel::{Receiver, bounded};
use futures_lite::future;
use socket2::{SockAddr, Socket, Type};

use crate::Gateway;
use crate::connection::Connection;
use crate::limits::DRAIN_TIMEOUT;
use crate::session::Session;

const BACKLOG: i32 = 1_024;
/// The pause after a failed `accept`, which usually means that the process has run out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(250);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Where a gateway listens. Displays as the URL that clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl FromStr for Address {
    type Err = String;

    /// Parses a loopback `HOST:PORT`, or a path that contains a slash.
    fn from_str(text: &str) -> Result<Address, String> {
        if text.contains('/') && !text.contains("://") {
            return std::path::absolute(text).map(Address::Unix).map_err(|error| error.to_string());
        }
        match text.to_socket_addrs().ok().and_then(Iterator::min) {
            Some(address) if address.ip().is_loopback() => Ok(Address::Tcp(address)),
            Some(_) => {
                Err("the gateway has no TLS, so it listens only on a loopback address or a Unix socket; \
                            run one gateway next to each application"
                    .to_owned())
            }
            None => Err("expected HOST:PORT, or the path of a Unix socket such as ./redis.sock".to_owned()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => write!(f, "redis://{address}"),
            Address::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// A listening socket. Dropping it removes the file of a Unix socket.
pub struct Listener {
    socket: Async<Socket>,
    address: Address,
}

impl Listener {
    pub fn bind(address: &Address) -> io::Result<Listener> {
        let local = match address {
            Address::Tcp(address) => SockAddr::from(*address),
            Address::Unix(path) => {
                remove_stale_socket(path)?;
                SockAddr::unix(path)?
            }
        };
        let socket = Socket::new(local.domain(), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&local)?;
        socket.listen(BACKLOG)?;
        let address = socket.local_addr()?.as_socket().map_or_else(|| address.clone(), Address::Tcp);
        Ok(Listener { socket: Async::new(socket)?, address })
    }

    /// The bound address, with the port that the system chose if port 0 was requested.
    pub fn address(&self) -> &Address {
        &self.address
    }

    pub(crate) async fn serve(self, gateway: Arc<Gateway>, stop: impl Future<Output = ()>) {
        let (running, stopping) = bounded(1);
        let accept_all = async {
            for id in 1.. {
                if let Err(error) = self.accept(&gateway, id, &stopping).await {
                    tracing::warn!(%error, "cannot accept a Redis connection");
                    Timer::after(ACCEPT_RETRY_DELAY).await;
                }
            }
        };
        future::or(stop, accept_all).await;
        drop(self);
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

    async fn accept(&self, gateway: &Arc<Gateway>, id: i64, stopping: &Receiver<()>) -> io::Result<()> {
        let socket = Async::new(self.socket.read_with(Socket::accept).await?.0)?;
        let Some(permit) = Permit::acquire(gateway) else {
            // The connection is closed whether or not the client receives this.
            let _ = socket.get_ref().send(b"-ERR max number of clients reached\r\n");
            return Ok(());
        };
        if let Address::Tcp(_) = self.address {
            socket.get_ref().set_tcp_nodelay(true)?;
        }
        let connection = Connection::new(socket, Session::new(Arc::clone(gateway), id), stopping.clone());
        async_std::task::spawn(async move {
            if let Err(error) = connection.run().await {
                tracing::debug!(id, %error, "a Redis connection did not close cleanly");
            }
            drop(permit);
        });
        Ok(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Address::Unix(path) = &self.address {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(path);
        }
    }
}

/// Removes the socket that a killed gateway left behind, but never a live socket or another kind of file.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let is_stale = path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if is_stale { fs::remove_file(path) } else { Ok(()) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_addresses_are_accepted() {
        for (text, url) in [
            ("127.0.0.1:6379", "redis://127.0.0.1:6379"),
            ("[::1]:0", "redis://[::1]:0"),
            ("/run/redis.sock", "unix:///run/redis.sock"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), url);
        }
        for text in ["0.0.0.0:6379", "[::]:6379", "192.0.2.1:6379"] {
            assert!(text.parse::<Address>().unwrap_err().contains("no TLS"));
        }
        assert!("6379".parse::<Address>().unwrap_err().contains("HOST:PORT"));
    }
}
