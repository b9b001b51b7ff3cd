//! Addresses as people type them, and whether this machine has a route to one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The default ports: of a node and of its HTTPS, of HTTP without TLS, of a gateway's metrics, and of Redis.
pub const NODE_PORT: u16 = 7_400;
pub const HTTP_PORT: u16 = 7_480;
pub const METRICS_PORT: u16 = 7_481;
pub const REDIS_PORT: u16 = 6_379;

/// Completes an address to `HOST:PORT`. A host alone gets `default_port`, and `7401` and `:7401` both mean
/// loopback. Anything else is returned as it is, for the resolver to judge.
#[must_use]
pub fn complete(text: &str, default_port: u16) -> String {
    let text = text.trim();
    let port = text.strip_prefix(':').unwrap_or(text);
    if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("{}:{port}", Ipv4Addr::LOCALHOST)
    } else if let Ok(ip) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        SocketAddr::new(ip, default_port).to_string()
    } else if text.contains(':') || text.is_empty() {
        text.to_owned()
    } else {
        format!("{text}:{default_port}")
    }
}

/// The local address from which this machine would send to `remote`. Fails if it has no route. Connecting a UDP
/// socket only consults the routing table, and sends nothing.
pub fn source_towards(remote: SocketAddr) -> std::io::Result<IpAddr> {
    let socket = UdpSocket::bind(any_port_for(remote))?;
    socket.connect(remote)?;
    Ok(socket.local_addr()?.ip())
}

/// The address to bind a socket to that only dials `remote`.
#[must_use]
pub fn any_port_for(remote: SocketAddr) -> SocketAddr {
    match remote.ip() {
        ip if ip.is_loopback() => (ip, 0).into(),
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Explains why a socket at `local` cannot send to `remote`; `None` if it can. QUIC treats a failed send as
/// packet loss, so this is asked after a timeout.
pub(super) fn explain_missing_route(local: SocketAddr, remote: SocketAddr) -> Option<String> {
    match source_towards(remote) {
        Err(error) => Some(format!("this machine has no route to it ({error})")),
        Ok(source) if local.ip().is_loopback() && source != remote.ip() && !source.is_loopback() => {
            Some(format!("there is no route from the loopback address {local}; use --listen 0.0.0.0"))
        }
        Ok(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_host_is_loopback_and_missing_port_is_the_default() {
        for (typed, completed) in [
            ("7401", "127.0.0.1:7401"),
            (" :7401", "127.0.0.1:7401"),
            ("0.0.0.0", "0.0.0.0:9"),
            ("db1", "db1:9"),
            ("::1", "[::1]:9"),
            ("[::]", "[::]:9"),
            ("[::1]:5", "[::1]:5"),
            ("db1:http", "db1:http"),
            ("", ""),
        ] {
            assert_eq!(complete(typed, 9), completed);
        }
    }
}
