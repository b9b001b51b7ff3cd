//! Listening TCP and Unix sockets, for HTTP/1.1 and Redis clients.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use async_io::Async;
use socket2::{SockAddr, Socket, Type};

const BACKLOG: i32 = 1_024;

/// Where a [`Listener`] accepts connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl Address {
    /// Parses a loopback `HOST:PORT`, or a path that contains a slash.
    pub fn parse(text: &str, default_port: u16) -> Result<Address, String> {
        if text.contains('/') && !text.contains("://") {
            return std::path::absolute(text).map(Address::Unix).map_err(|error| error.to_string());
        }
        match super::address::complete(text, default_port).to_socket_addrs().ok().and_then(Iterator::min) {
            Some(address) if address.ip().is_loopback() => Ok(Address::Tcp(address)),
            Some(_) => {
                Err("the gateway has no TLS, so it listens only on a loopback address or a Unix socket; \
                            run one gateway next to each application"
                    .to_owned())
            }
            None => Err("expected HOST:PORT, or the path of a Unix socket such as ./gateway.sock".to_owned()),
        }
    }

    /// The URL that clients use. A Unix socket has the scheme `unix`, whatever its protocol.
    pub fn url(&self, scheme: &str) -> String {
        match self {
            Address::Tcp(address) => format!("{scheme}://{address}"),
            Address::Unix(path) => format!("unix://{}", path.display()),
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

    /// Returns the next connection and its source. The clients of a Unix socket count as loopback.
    pub async fn accept(&self) -> io::Result<(Async<Socket>, IpAddr)> {
        let (socket, source) = self.socket.read_with(Socket::accept).await?;
        if let Address::Tcp(_) = self.address {
            // This fails only if the client has already gone, which the first read reports too.
            let _ = socket.set_tcp_nodelay(true);
        }
        Ok((Async::new(socket)?, source.as_socket().map_or(Ipv4Addr::LOCALHOST.into(), |source| source.ip())))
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
            assert_eq!(Address::parse(text, 9).unwrap().url("redis"), url);
        }
        for text in ["0.0.0.0:6379", "[::]:6379", "192.0.2.1:6379"] {
            assert!(Address::parse(text, 9).unwrap_err().contains("no TLS"));
        }
        assert_eq!(Address::parse("6379", 9).unwrap().url("redis"), "redis://127.0.0.1:6379");
        assert!(Address::parse("localhost:redis", 9).unwrap_err().contains("HOST:PORT"));
    }
}
