//! Connects a gateway to its cluster, and prepares its sockets.

use std::net::ToSocketAddrs;
use std::time::Duration;

use async_std::future::timeout;
use futures_lite::future::block_on;
use nix::sys::stat::{Mode, umask};
use starling_redis::Address;
use starling_server::signals::Signals;
use starling_transport::address::{METRICS_PORT, complete};

use crate::args::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::requests::cluster_wait::ClusterWait;
use crate::requests::session::Session;

/// `wait` is the flag, with its optional time limit. Returns `None` if a signal has ended the wait.
pub(super) fn connect(
    connection: &ConnectionArgs,
    wait: Option<Option<Duration>>,
    signals: &mut Signals,
) -> Result<Option<Session>, Failure> {
    let Some(limit) = wait else { return Session::connect(connection).map(Some) };
    let mut wait = ClusterWait::new(limit);
    loop {
        let session =
            wait.try_connect(connection, |reason| tracing::warn!(reason, "waiting for the cluster"))?;
        if session.is_some() || is_signalled_within(signals, ClusterWait::PAUSE) {
            return Ok(session);
        }
    }
}

/// Sleeps for `span`. Returns true as soon as a signal arrives.
pub(crate) fn is_signalled_within(signals: &mut Signals, span: Duration) -> bool {
    block_on(timeout(span, signals.next())).is_ok()
}

/// Creates Unix sockets with these permissions. Changing them afterwards would leave a moment in which
/// others could connect.
pub(super) fn with_socket_mode<T>(mode: Option<u32>, bind: impl FnOnce() -> T) -> T {
    let previous = mode.map(|mode| umask(Mode::from_bits_truncate((!mode & 0o777) as _)));
    let bound = bind();
    previous.map(umask);
    bound
}

pub(super) fn parse_socket_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "expected permissions in octal, such as 660".to_owned())
}

pub(super) fn parse_any_address(text: &str) -> Result<Address, String> {
    let address = complete(text, METRICS_PORT).to_socket_addrs().ok().and_then(Iterator::min);
    address.map(Address::Tcp).ok_or_else(|| "expected HOST:PORT, such as 0.0.0.0:7481".to_owned())
}
