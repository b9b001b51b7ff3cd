//! The interface that the rest of the process has to a running node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};

use prometheus::proto::MetricFamily;
use starling_core::id::ClusterId;
use starling_core::wire::client::{ClientFault, FaultQuery, NodeSettings, Status};
use starling_protocol::input::Input;
use starling_transport::{BindError, CloseCode, Credentials};

use super::client_faults;
use super::config::ServerConfig;
use super::driver::Driver;
use super::lab_tap::LabTap;

/// A handle to a node in this process. It does not keep the node alive, and does nothing once the node has
/// stopped.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    driver: Weak<Driver>,
    address: SocketAddr,
}

impl NodeHandle {
    pub(super) fn new(driver: &Arc<Driver>) -> NodeHandle {
        NodeHandle { driver: Arc::downgrade(driver), address: driver.peers().endpoint().local_address() }
    }

    /// The address the node listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address at which a client on this machine reaches the node.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        let ip = match self.address.ip() {
            // Containers often support IPv6 sockets but have no `::1`.
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) if UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() => {
                Ipv6Addr::LOCALHOST.into()
            }
            ip if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            _ => return self.address,
        };
        SocketAddr::new(ip, self.address.port())
    }

    /// The node's status; `None` if it has stopped or failed.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.driver.upgrade()?.status()
    }

    /// A human-readable reason why clients should prefer another node; `None` if this one is ready.
    #[must_use]
    pub fn why_unready(&self) -> Option<String> {
        self.driver.upgrade().map_or(Some("the node has stopped".to_owned()), |driver| driver.why_unready())
    }

    /// Whether the node still has its data directory.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.driver.upgrade().is_some_and(|driver| driver.is_running())
    }

    /// `None` until the node has bootstrapped or joined a cluster.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.driver.upgrade()?.peers().endpoint().cluster()
    }

    /// The addresses of some other members, and the node's own. `None` while it has no cluster.
    #[must_use]
    pub fn member_addresses(&self) -> Option<(Vec<SocketAddr>, Vec<SocketAddr>)> {
        self.driver.upgrade()?.member_addresses()
    }

    /// The node's metrics for Prometheus.
    #[must_use]
    pub fn metrics(&self) -> Vec<MetricFamily> {
        self.driver.upgrade().map(|driver| driver.metrics()).unwrap_or_default()
    }

    /// The fault to inject into a client's write. Always `None` outside a lab.
    pub async fn next_client_fault(&self) -> Option<ClientFault> {
        let port = self.driver.upgrade()?.client_faults().source()?.port;
        client_faults::ask(port, FaultQuery::Write).await
    }

    /// Applies the settings that need no restart. `settings` is reported to clients from now on.
    pub fn reconfigure(&self, config: &ServerConfig, settings: NodeSettings) {
        if let Some(driver) = self.driver.upgrade() {
            driver.handle([Input::Reconfigure(Box::new(config.node.clone()))]);
            driver.reconfigure(&config.disk, settings);
        }
    }

    /// Shows the node's messages to a lab from now on.
    pub fn set_tap(&self, tap: LabTap) {
        if let Some(driver) = self.driver.upgrade() {
            driver.set_tap(tap);
        }
    }

    /// Uses these credentials for new links, and closes the links that they no longer trust.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), BindError> {
        let Some(driver) = self.driver.upgrade() else { return Ok(()) };
        let endpoint = driver.peers().endpoint();
        let may_trust_less = credentials.may_trust_less_than(&endpoint.credentials());
        endpoint.set_credentials(credentials)?;
        if may_trust_less {
            let links = driver.clients().into_iter().chain(driver.peers().open_links().senders());
            for link in links.filter(|link| !link.is_trusted_by(credentials)) {
                // Do not use `CloseCode::FORBIDDEN`: the other side may have a new certificate by now, and
                // should redial.
                link.close(CloseCode::DONE, "the certificate was revoked, or its CA is no longer trusted");
            }
        }
        Ok(())
    }
}
