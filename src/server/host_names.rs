//! Resolves the host names of seeds and advertised addresses, at startup and periodically while the node
//! runs. A node that listens on a wildcard address and advertises nothing follows its machine's addresses in the
//! same way.
//!
//! ```text
//!  seeds, advertise ──▶ HostNames ──▶ addresses for the node's configuration
//!                          │
//!                     keep_resolved ──▶ Input::Addresses      when the addresses may have changed
//! ```

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use starling_core::wire::gossip::ADDRESSES_MAX;
use starling_protocol::input::Input;
use starling_transport::address::{NODE_PORT, complete};
use starling_transport::runtime::within;

use super::config::ConfigError;
use super::driver::Driver;
use super::{addresses, machine};

/// The lookup interval while a name is unresolved or a node is unreachable.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The lookup interval while there is no problem.
const HEALTHY_LOOKUP_INTERVAL: Duration = Duration::from_secs(60);

/// For this long after startup, names are looked up at the short interval even if nothing fails. A node that
/// has moved may at first get its old address from DNS caches (for up to 30 s on Kubernetes) and advertise
/// that address. The node itself sees no error, because its outgoing connections work.
const STALE_CACHE_PERIOD: Duration = Duration::from_secs(120);

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves names: by default with the system's resolver, in tests with a function.
#[derive(Clone)]
pub struct Resolver(Arc<Lookup>);

impl Resolver {
    /// Uses `lookup` to resolve a `HOST:PORT`.
    pub fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Resolver {
        Resolver(Arc::new(lookup))
    }

    fn look_up(&self, text: &str) -> Result<Vec<SocketAddr>, String> {
        let mut found = (self.0)(text).map_err(|error| error.to_string())?;
        if found.is_empty() {
            return Err("no addresses found".to_owned());
        }
        // A name like `localhost` may have IPv4 and IPv6 addresses; IPv4 comes first because it works in most
        // networks.
        found.sort_by_key(SocketAddr::is_ipv6);
        Ok(found)
    }
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(|text| text.to_socket_addrs().map(Iterator::collect))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

/// A `HOST:PORT` and the addresses that it resolves to.
#[derive(Clone, Debug)]
struct HostName {
    text: String,
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed. `addresses` then holds the last successful result.
    problem: Option<String>,
}

/// A change found by a lookup, with its log message.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LookupChange {
    AddressesChanged(String),
    LookupFailed(String),
}

/// A node's seeds and advertised addresses, as the operator wrote them. Empty if the node is configured
/// directly with socket addresses.
#[derive(Clone, Debug, Default)]
pub struct HostNames {
    resolver: Resolver,
    seeds: Vec<HostName>,
    advertise: Vec<HostName>,
    listen: Option<SocketAddr>,
    /// The machine's last known addresses, if the node advertises those.
    machine: Option<Vec<IpAddr>>,
    /// Where other nodes see this one. It advertises those only next to its machine's.
    observed: Vec<SocketAddr>,
}

impl HostNames {
    /// Resolves all names. A valid name that has no address is not an error, since it may get one later.
    /// Fails on malformed names and on advertised addresses that no node could send to.
    pub(super) fn new(
        seeds: &[String],
        advertise: &[String],
        listen: SocketAddr,
        resolver: Resolver,
    ) -> Result<HostNames, ConfigError> {
        let resolve = |setting, texts: &[String], port| -> Result<Vec<HostName>, ConfigError> {
            texts
                .iter()
                .map(|text| HostName::new(setting, &complete(text, port), listen, &resolver))
                .collect()
        };
        let seeds = resolve("seeds", seeds, NODE_PORT)?;
        let advertise = resolve("advertise", advertise, listen.port())?;
        // If the node listens on port 0, port 0 in an advertised address means the port that the OS picks.
        let is_port_picked = listen.port() == 0;
        let mut addresses = advertise.iter().flat_map(|name| &name.addresses);
        if let Some(reason) = addresses.find_map(|address| explain_unusable_address(*address, is_port_picked))
        {
            return Err(ConfigError::Setting { setting: "advertise", reason });
        }
        let machine = (listen.ip().is_unspecified() && advertise.is_empty())
            .then(|| machine::addresses(listen.is_ipv6()));
        Ok(HostNames { resolver, seeds, advertise, listen: Some(listen), machine, observed: Vec::new() })
    }

    /// Whether the node advertises its machine's addresses.
    #[must_use]
    pub fn follows_machine(&self) -> bool {
        self.machine.is_some()
    }

    pub(super) fn seed_addresses(&self) -> Vec<SocketAddr> {
        distinct(self.seeds.iter().flat_map(|name| &name.addresses).copied())
    }

    /// The addresses to give to other nodes: the advertised ones, or else the listen address or the machine's.
    pub(super) fn own_addresses(&self) -> Vec<SocketAddr> {
        let port = self.listen.map_or(0, |listen| listen.port());
        if let Some(machine) = &self.machine {
            let chosen = addresses::choose(machine, port, &self.observed).0;
            // An offline machine has only loopback, which would lead a node on another machine to itself.
            let is_local =
                |seed: &HostName| seed.addresses.first().is_some_and(|first| first.ip().is_loopback());
            let uses_loopback = chosen.is_empty() && self.seeds.iter().all(is_local);
            return if uses_loopback { vec![(Ipv4Addr::LOCALHOST, port).into()] } else { chosen };
        }
        let with_port = |address: &SocketAddr| {
            SocketAddr::new(address.ip(), if address.port() == 0 { port } else { address.port() })
        };
        let advertised = self.advertise.iter().flat_map(|name| &name.addresses);
        let own =
            distinct(advertised.filter(|address| explain_unusable_ip(address.ip()).is_none()).map(with_port));
        if !own.is_empty() {
            return own;
        }
        self.listen.filter(|listen| !listen.ip().is_unspecified()).into_iter().collect()
    }

    /// Whether there are seeds, but none of them has an address yet.
    pub(super) fn awaits_seeds(&self) -> bool {
        !self.seeds.is_empty() && self.seed_addresses().is_empty()
    }

    /// Sets the socket's actual address once it is bound.
    pub(super) fn set_listen_address(&mut self, address: SocketAddr) {
        self.listen = Some(address);
    }

    fn all(&self) -> impl Iterator<Item = &HostName> {
        self.seeds.iter().chain(&self.advertise)
    }

    fn has_unresolved_name(&self) -> bool {
        self.all().any(|name| name.problem.is_some())
    }

    /// Resolves all names again and logs changes. A name that is both a seed and an advertised address is
    /// logged once.
    fn refresh(&mut self) {
        let Some(listen) = self.listen else { return };
        // A machine that is offline keeps its addresses, because it will probably get them back.
        if let Some(known) = &mut self.machine {
            *known = Some(machine::addresses(listen.is_ipv6()))
                .filter(|found| !found.is_empty())
                .unwrap_or(known.clone());
        }
        let all = self.seeds.iter_mut().chain(&mut self.advertise);
        let changes: BTreeSet<LookupChange> =
            all.filter_map(|name| name.refresh(listen, &self.resolver)).collect();
        for change in changes {
            match change {
                LookupChange::AddressesChanged(what) => tracing::info!("{what}"),
                LookupChange::LookupFailed(what) => tracing::warn!("{what}"),
            }
        }
    }

    fn log_own_addresses(&self) {
        let own = self.own_addresses();
        let left_out = match (&self.machine, self.listen) {
            (Some(machine), Some(listen)) => addresses::choose(machine, listen.port(), &self.observed).1,
            _ => own.get(ADDRESSES_MAX..).unwrap_or_default().to_vec(),
        };
        if self.machine.is_some() {
            tracing::info!("advertising {}", join_addresses(&own));
        }
        if !left_out.is_empty() {
            let left_out = join_addresses(&left_out);
            tracing::warn!(
                "a node has at most {ADDRESSES_MAX} addresses, so it does not advertise {left_out}; --advertise chooses them"
            );
        }
    }

    /// Logs the problems that the first lookup, at startup, has found.
    fn log_problems(&self) {
        let missing: BTreeSet<_> =
            self.all().filter_map(|name| Some((&name.text, name.problem.as_ref()?))).collect();
        for (name, problem) in missing {
            tracing::warn!(
                "cannot resolve {name} ({problem}); continuing without it, and retrying in the background"
            );
        }
        match self.machine.as_deref() {
            Some([]) => tracing::warn!(
                "this machine has no network address yet, so no other machine can reach the node"
            ),
            _ => self.log_own_addresses(),
        }
        let is_local = |address: &SocketAddr| address.ip().is_loopback();
        let Some(listen) = self.listen.filter(is_local) else { return };
        if let Some(seed) = self.seed_addresses().iter().find(|seed| !is_local(seed)) {
            tracing::warn!(
                "this node listens on the loopback address {listen} and cannot reach other machines: if the \
                 seed {seed} is on another machine, restart with --listen 0.0.0.0:{}",
                listen.port()
            );
        }
    }
}

impl HostName {
    fn new(
        setting: &'static str,
        text: &str,
        listen: SocketAddr,
        resolver: &Resolver,
    ) -> Result<HostName, ConfigError> {
        let wrong = |reason| ConfigError::Setting { setting, reason };
        // A template such as `[$(POD_IP)]:7400` has to fit both address families.
        let unbracketed = text.replace(['[', ']'], "");
        let text = if unbracketed.parse::<SocketAddr>().is_ok() { &unbracketed } else { text };
        let is_host_name = is_host_name(text)
            .map_err(|reason| wrong(format!("{text:?} is not a valid HOST:PORT: {reason}")))?;
        let mut name = HostName { text: text.to_owned(), addresses: Vec::new(), problem: None };
        match resolver.look_up(text) {
            Ok(found) => name.addresses = filter_by_family(listen, found),
            Err(problem) if is_host_name => name.problem = Some(problem),
            Err(problem) => return Err(wrong(format!("{text:?} is not a valid HOST:PORT: {problem}"))),
        }
        Ok(name)
    }

    fn refresh(&mut self, listen: SocketAddr, resolver: &Resolver) -> Option<LookupChange> {
        if self.text.parse::<SocketAddr>().is_ok() {
            return None;
        }
        let (name, known) = (&self.text, join_addresses(&self.addresses));
        match resolver.look_up(name) {
            Ok(found) => {
                self.problem = None;
                let found = filter_by_family(listen, found);
                let as_set = |addresses: &[SocketAddr]| addresses.iter().copied().collect::<BTreeSet<_>>();
                // Name servers rotate the order of addresses with every response.
                if as_set(&found) == as_set(&self.addresses) {
                    return None;
                }
                let change = LookupChange::AddressesChanged(format!(
                    "{name} now resolves to {} (previously {known})",
                    join_addresses(&found)
                ));
                self.addresses = found;
                Some(change)
            }
            Err(problem) => {
                let change = LookupChange::LookupFailed(format!(
                    "{name} no longer resolves ({problem}); still using {known}"
                ));
                self.problem.replace(problem).is_none().then_some(change)
            }
        }
    }
}

/// Resolves the names periodically and passes the addresses to the node, until the driver is dropped. Returns
/// immediately if no address can change.
pub(super) async fn keep_resolved(driver: Weak<Driver>, mut names: HostNames) {
    names.log_problems();
    if !names.follows_machine() && names.all().all(|name| name.text.parse::<SocketAddr>().is_ok()) {
        return;
    }
    let (started, mut looked_up) = (Instant::now(), Instant::now());
    loop {
        let Some(strong) = driver.upgrade() else { return };
        let observed = strong.peers().observed();
        let changed = observed.changed();
        let is_current = observed.addresses() == names.observed;
        drop(strong);
        if is_current {
            within(LOOKUP_INTERVAL, changed).await;
        }
        let Some(strong) = driver.upgrade() else { return };
        let before = names.own_addresses();
        names.observed = strong.peers().observed().addresses();
        let has_problem = names.has_unresolved_name() || strong.peers().has_recent_dial_failure();
        drop(strong);
        if !names.follows_machine() && !is_lookup_due(started.elapsed(), looked_up.elapsed(), has_problem) {
            continue;
        }
        looked_up = Instant::now();
        // A lookup may block for a long time, so run it on the blocking thread pool.
        names = async_std::task::spawn_blocking(move || {
            names.refresh();
            names
        })
        .await;
        let Some(strong) = driver.upgrade() else { return };
        if names.own_addresses() != before {
            names.log_own_addresses();
        }
        strong.handle([Input::Addresses { own: names.own_addresses(), seeds: names.seed_addresses() }]);
    }
}

fn is_lookup_due(uptime: Duration, since_lookup: Duration, has_problem: bool) -> bool {
    has_problem || uptime < STALE_CACHE_PERIOD || since_lookup >= HEALTHY_LOOKUP_INTERVAL
}

/// Whether a `HOST:PORT` contains a host name, which may resolve later, rather than an address.
fn is_host_name(text: &str) -> Result<bool, String> {
    let (host, port) = text.rsplit_once(':').ok_or("it is empty")?;
    port.parse::<u16>().map_err(|_| format!("{port:?} is not a valid port"))?;
    let is_address = text.parse::<SocketAddr>().is_ok() || host.parse::<Ipv6Addr>().is_ok();
    // Host names do not end in a number: `10.0.0` is an address in an old notation, or a mistake.
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    if is_address || (!last.is_empty() && last.chars().all(|c| c.is_ascii_digit())) {
        return Ok(false);
    }
    let is_label = |label: &str| {
        label.len() < 64 && label.chars().all(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
    };
    if host.is_empty() || !host.split('.').all(is_label) {
        return Err(format!("{host:?} is not a valid host name"));
    }
    Ok(true)
}

/// If the node listens on IPv4, removes the IPv6 addresses, which its socket cannot use. A list with only
/// IPv6 addresses is returned unchanged.
fn filter_by_family(listen: SocketAddr, mut found: Vec<SocketAddr>) -> Vec<SocketAddr> {
    if listen.is_ipv4() && found.iter().any(SocketAddr::is_ipv4) {
        found.retain(SocketAddr::is_ipv4);
    }
    found
}

/// Explains why no node can send to an address, and what to do; `None` if nodes can.
pub(super) fn explain_unusable_address(address: SocketAddr, is_port_picked: bool) -> Option<String> {
    if let Some(what) = explain_unusable_ip(address.ip()) {
        let port = if address.port() == 0 { NODE_PORT } else { address.port() };
        return Some(format!(
            "{address} {what}; use an address that other nodes can reach, as in --advertise 192.0.2.1:{port}"
        ));
    }
    (address.port() == 0 && !is_port_picked)
        .then(|| format!("{address} has port 0; specify the port that other nodes should connect to"))
}

fn explain_unusable_ip(ip: IpAddr) -> Option<&'static str> {
    let is_broadcast = matches!(ip.to_canonical(), IpAddr::V4(ip) if ip.is_broadcast());
    match ip.to_canonical() {
        ip if ip.is_unspecified() => Some("is a wildcard address"),
        ip if ip.is_multicast() => Some("is a multicast address"),
        _ if is_broadcast => Some("is a broadcast address"),
        _ => None,
    }
}

fn distinct(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut seen = BTreeSet::new();
    addresses.filter(|address| seen.insert(*address)).collect()
}

fn join_addresses(addresses: &[SocketAddr]) -> String {
    if addresses.is_empty() {
        return "nothing".to_owned();
    }
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
