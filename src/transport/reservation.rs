//! Reserves loopback ports for a child process, such as a lab's node, for as long as it may be restarted.
//!
//! If the parent merely looked for a free port, any process could be given that port before the child binds it.
//! So the parent keeps a socket bound to it. That socket receives nothing, and while the child is down the port
//! behaves as if it were closed. The system assigns it to nobody else, but a socket with `SO_REUSEADDR` can
//! bind it explicitly.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

/// The environment variable that tells a process that its parent has reserved its UDP port. Without it, two
/// nodes could share a port by mistake. TCP listeners need no such flag, because they always exclude each other.
pub const RESERVED_PORT_VARIABLE: &str = "STARLING_PORT_IS_RESERVED";

/// A port that stays reserved until this value is dropped.
#[derive(Debug)]
pub struct ReservedPort {
    _socket: Socket,
    port: u16,
}

impl ReservedPort {
    /// Reserves this UDP port, or one that the system chooses if `port` is 0.
    pub fn udp(port: u16) -> io::Result<ReservedPort> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
        // A connected socket receives only from its peer, and nothing sends from port 1.
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, 1)).into())?;
        ReservedPort::share(socket)
    }

    /// Reserves a TCP port that the system chooses.
    pub fn tcp() -> io::Result<ReservedPort> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        // The socket never listens. macOS lets two sockets share a port only if their addresses differ.
        socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into())?;
        ReservedPort::share(socket)
    }

    /// Allows sharing only after the bind, which could otherwise succeed on a port that is already reserved.
    fn share(socket: Socket) -> io::Result<ReservedPort> {
        socket.set_reuse_address(true)?;
        let address = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(ReservedPort { _socket: socket, port: address.port() })
    }

    /// The address for the child to listen on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }
}

/// Whether the parent process has reserved this UDP address.
pub(super) fn is_reserved(listen: SocketAddr) -> bool {
    listen.port() != 0 && std::env::var_os(RESERVED_PORT_VARIABLE).is_some()
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;

    #[test]
    fn reserved_udp_port_is_taken_for_others_and_delivers_to_the_child() {
        let reserved = ReservedPort::udp(0).unwrap();
        assert!(UdpSocket::bind(reserved.address()).is_err());
        assert!(ReservedPort::udp(reserved.port).is_err());

        let child = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        child.set_reuse_address(true).unwrap();
        child.bind(&reserved.address().into()).unwrap();
        child.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"ping", reserved.address()).unwrap();
        assert_eq!(UdpSocket::from(child).recv(&mut [0; 8]).unwrap(), 4);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reserved_tcp_port_refuses_connections_until_the_child_listens() {
        use std::net::{TcpListener, TcpStream};

        let reserved = ReservedPort::tcp().unwrap();
        let other = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        assert!(other.bind(&reserved.address().into()).is_err());
        assert_eq!(
            TcpStream::connect(reserved.address()).unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );

        let _child = TcpListener::bind(reserved.address()).unwrap();
        TcpStream::connect(reserved.address()).unwrap();
    }
}
