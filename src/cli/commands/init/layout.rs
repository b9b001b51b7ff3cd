//! The hosts, nodes and applications of a cluster, and the rules for adding to them. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use starling_core::ring::{Replicas, Zone};
use starling_transport::{Identity, Role as Access};

use super::host_list::HostArg;

/// The memory that a node needs with the default settings.
const NODE_MEMORY_MIN: u64 = 1 << 30;

/// The part of a node's memory that does not depend on its cache: the write backlog, hints and the history.
const NODE_MEMORY_FIXED: u64 = 600 << 20;

/// The largest cluster that Starling supports.
const NODES_MAX: usize = 1_000;

/// Nodes and clients are given this many hosts to contact, and discover the others.
const SEEDS_MAX: usize = 5;

/// The name in the admin's certificate.
pub(super) const ADMIN: &str = "admin";

/// The contents of `cluster.toml`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Layout {
    pub(super) cluster: String,
    pub(super) replicas: Replicas,
    /// Whether the operator names the zones. Otherwise each host is a zone.
    has_zones: bool,
    /// Includes the retired hosts, so that their nodes' names are not used again.
    #[serde(default)]
    pub(super) hosts: Vec<Host>,
    #[serde(default)]
    pub(super) apps: Vec<App>,
    /// Applications that were revoked, or whose bundles were deleted. They keep their prefix if they are added again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former_apps: Vec<App>,
    /// The nodes' setting of that name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) revoked: BTreeMap<String, i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Host {
    pub(super) address: String,
    pub(super) zone: Zone,
    pub(super) nodes: Vec<String>,
    /// The port of the first node. The others follow.
    port: u16,
    /// The memory of all nodes together, if the operator gave it.
    memory: Option<u64>,
    pub(super) role: Role,
    pub(super) is_retired: bool,
}

/// How a host's nodes enter the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Initial,
    Added,
    /// The nodes wait for `starling members replace`.
    Replacement,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct App {
    pub(super) name: String,
    pub(super) prefix: String,
    /// A backup job reads all keys, and has neither a gateway nor a token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_backup: bool,
}

/// The size of new hosts. Whatever is `None` is taken from an existing host.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct HostSize {
    pub(super) nodes: Option<u16>,
    pub(super) memory: Option<u64>,
    pub(super) port: Option<u16>,
}

impl Host {
    /// The name and the port of each node.
    pub(super) fn ports(&self) -> impl Iterator<Item = (&str, u16)> {
        self.nodes.iter().map(String::as_str).zip(self.port..=u16::MAX)
    }

    /// The port of the first node, which is the host's seed.
    pub(super) fn first_port(&self) -> u16 {
        self.port
    }

    /// Each node's `disk.cache_bytes`, or `None` for the default. Half of the memory that is not fixed goes to
    /// the cache. The rest is left for the allocator and the page cache.
    pub(super) fn cache_bytes(&self) -> Option<u64> {
        Some((self.memory? / self.nodes.len().max(1) as u64).saturating_sub(NODE_MEMORY_FIXED) / 2)
    }
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub(super) fn with_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

impl Layout {
    pub(super) fn new(cluster: String, replicas: Replicas) -> Layout {
        Layout {
            cluster,
            replicas,
            has_zones: false,
            hosts: Vec::new(),
            apps: Vec::new(),
            former_apps: Vec::new(),
            revoked: BTreeMap::new(),
        }
    }

    pub(super) fn active_hosts(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !host.is_retired)
    }

    /// The hosts to contact first: as many zones as possible.
    pub(super) fn seed_hosts(&self) -> Vec<&Host> {
        let mut seen = BTreeSet::new();
        let (first, rest): (Vec<&Host>, Vec<&Host>) =
            self.active_hosts().partition(|host| seen.insert(&host.zone));
        first.into_iter().chain(rest).take(SEEDS_MAX).collect()
    }

    pub(super) fn seeds(&self) -> Vec<String> {
        self.seed_hosts().iter().map(|host| with_port(&host.address, host.port)).collect()
    }

    /// The number of nodes that bootstrap the cluster.
    pub(super) fn initial_nodes(&self) -> usize {
        self.hosts.iter().filter(|host| host.role == Role::Initial).map(|host| host.nodes.len()).sum()
    }

    /// Adds the hosts that the cluster does not have yet.
    pub(super) fn add_hosts(&mut self, hosts: &[HostArg], size: HostSize) -> Result<(), String> {
        let (role, known) =
            (if self.hosts.is_empty() { Role::Initial } else { Role::Added }, self.hosts.len());
        if role == Role::Initial {
            self.has_zones = hosts.iter().any(|host| host.zone.is_some());
        }
        for HostArg { address, zone } in hosts {
            if let Some(at) = self.position(address) {
                if at >= known {
                    return Err(format!(
                        "{address} is listed twice; --nodes-per-host runs several nodes on a host"
                    ));
                }
                self.hosts[at].check_unchanged(zone.as_ref(), size)?;
                continue;
            }
            let zone = match (zone, self.has_zones) {
                (Some(zone), true) => zone.clone(),
                (None, false) => {
                    Zone::new(format!("host{}", self.hosts.len() + 1)).map_err(|error| error.to_string())?
                }
                (None, true) => {
                    return Err(format!("other hosts have zones, so this one needs one too: {address}=ZONE"));
                }
                (Some(_), false) => {
                    return Err(format!(
                        "in this cluster each host is a zone, so {address} cannot be given one"
                    ));
                }
            };
            let is_variant = |other: &&Zone| {
                **other != zone && other.as_str().to_lowercase() == zone.as_str().to_lowercase()
            };
            let zones = self.nodes_by_zone();
            if let Some(other) = zones.keys().copied().find(is_variant).filter(|_| !zones.contains_key(&zone))
            {
                return Err(format!("the zones {other} and {zone} differ only in case; use one spelling"));
            }
            let template = self.active_hosts().last().cloned();
            self.push(address, zone, size, template.as_ref(), role)?;
        }
        Ok(())
    }

    /// Takes back a host that has never run. The hosts from index `added` on take over its role.
    pub(super) fn remove_host(&mut self, address: &str, added: usize) -> Result<(), String> {
        let at = self.find(address)?;
        if at >= added {
            return Err(format!("{address} cannot be both added and removed"));
        }
        if self.active_hosts().count() == 1 {
            return Err(format!("{address} is the only host; name the right one too"));
        }
        let role = std::mem::replace(&mut self.hosts[at].role, Role::Added);
        self.hosts[at].is_retired = true;
        let zone = self.hosts[at].zone.clone();
        self.hosts[added..].iter_mut().for_each(|host| host.role = role);
        if let [only] = &mut self.hosts[added..]
            && !self.has_zones
        {
            only.zone = zone;
        }
        Ok(())
    }

    /// Retires a host, and adds one with the same zone and as many nodes. Returns each old node with its
    /// replacement.
    pub(super) fn replace_host(
        &mut self,
        old: &str,
        new: &str,
        size: HostSize,
    ) -> Result<Vec<(String, String)>, String> {
        let at = self.find(old)?;
        self.hosts[at].is_retired = true;
        let old = self.hosts[at].clone();
        if self.position(new).is_some() {
            return Err(format!("{new} is already a host of the cluster"));
        }
        if size.nodes.is_some_and(|nodes| usize::from(nodes) != old.nodes.len()) {
            return Err(format!(
                "a replacement runs as many nodes as the old host, which has {}",
                old.nodes.len()
            ));
        }
        let nodes = self.push(new, old.zone.clone(), size, Some(&old), Role::Replacement)?;
        Ok(old.nodes.into_iter().zip(nodes).collect())
    }

    fn find(&self, address: &str) -> Result<usize, String> {
        self.position(address).ok_or_else(|| {
            let hosts = Vec::from_iter(self.active_hosts().map(|host| host.address.as_str()));
            format!("the cluster has no host {address}; its hosts are {}", hosts.join(", "))
        })
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.hosts.iter().position(|host| !host.is_retired && host.address == address)
    }

    /// Appends a host, and returns the names of its nodes.
    fn push(
        &mut self,
        address: &str,
        zone: Zone,
        size: HostSize,
        template: Option<&Host>,
        role: Role,
    ) -> Result<Vec<String>, String> {
        let count = size.nodes.map(usize::from).or(template.map(|host| host.nodes.len())).unwrap_or(1);
        let memory = size.memory.or(template.and_then(|host| host.memory));
        let port = size.port.or(template.map(|host| host.port)).unwrap_or(7_400);
        if let Some(memory) = memory.filter(|memory| *memory < count as u64 * NODE_MEMORY_MIN) {
            return Err(format!(
                "each node needs 1 GiB of memory, so {} MiB is too little for {count}; raise --memory or lower --nodes-per-host",
                memory >> 20
            ));
        }
        if usize::from(port) + count > 1 << 16 {
            return Err(format!("the ports of {count} nodes would exceed 65535; lower --port"));
        }
        if self.active_hosts().map(|host| host.nodes.len()).sum::<usize>() + count > NODES_MAX {
            return Err(format!("a cluster can have at most {NODES_MAX} nodes"));
        }
        let before: usize = self.hosts.iter().map(|host| host.nodes.len()).sum();
        let nodes = Vec::from_iter((1..=count).map(|number| format!("n{}", before + number)));
        let address = address.to_owned();
        self.hosts.push(Host { address, zone, nodes: nodes.clone(), port, memory, role, is_retired: false });
        Ok(nodes)
    }

    /// Adds an application, unless the cluster has it already.
    pub(super) fn add_app(&mut self, name: &str, prefix: Option<&str>) -> Result<(), String> {
        if let Some(app) = self.apps.iter().find(|app| app.name == name) {
            return match prefix {
                _ if app.is_backup => Err(format!("{name} is the name of a backup job")),
                Some(prefix) if prefix != app.prefix => {
                    Err(format!("{name} already exists, with the prefix {}", app.prefix))
                }
                _ => Ok(()),
            };
        }
        let former = self.former_apps.extract_if(.., |app| app.name == name && !app.is_backup).last();
        let prefix =
            prefix.map(str::to_owned).or(former.map(|app| app.prefix)).unwrap_or_else(|| format!("{name}/"));
        if prefix.contains(|c: char| c == '\'' || c.is_control()) {
            return Err("a prefix cannot contain single quotes or control characters".to_owned());
        }
        if let Some(other) = self
            .apps
            .iter()
            .filter(|app| !app.is_backup)
            .find(|app| app.prefix.starts_with(&prefix) || prefix.starts_with(&app.prefix))
        {
            return Err(format!(
                "the prefix {prefix} overlaps {}, which belongs to {}",
                other.prefix, other.name
            ));
        }
        self.apps.push(App { name: name.to_owned(), prefix, is_backup: false });
        Ok(())
    }

    pub(super) fn add_backup(&mut self, name: &str) -> Result<(), String> {
        match self.apps.iter().find(|app| app.name == name) {
            Some(app) if !app.is_backup => return Err(format!("{name} is the name of an application")),
            Some(_) => {}
            None => self.apps.push(App { name: name.to_owned(), prefix: String::new(), is_backup: true }),
        }
        Ok(())
    }

    pub(super) fn remove_app(&mut self, name: &str) -> Option<App> {
        let app = self.apps.extract_if(.., |app| app.name == name).next()?;
        self.former_apps.extend(Some(app.clone()).filter(|app| !app.is_backup));
        Some(app)
    }

    /// Revokes the certificates of the admin, or of an application, which it removes. Those whose validity begins
    /// after `until` are not affected.
    pub(super) fn revoke(&mut self, name: &str, until: i64) -> Result<(), String> {
        let access = match self.remove_app(name) {
            Some(app) if app.is_backup => Access::Reader,
            Some(_) => Access::Writer,
            None if name == ADMIN => Access::Admin,
            None => return Err(format!("the cluster has no application {name}")),
        };
        let identity = Identity::client(access, name).map_err(|error| error.to_string())?;
        let known = self.revoked.entry(identity.uri()).or_insert(until);
        *known = until.max(*known);
        Ok(())
    }

    /// Fails if two replicas of a key could be on one host. Placement separates replicas only by zone.
    pub(super) fn check_separation(&self) -> Result<(), String> {
        let (zones, replicas) = (self.nodes_by_zone().len(), self.replicas.get());
        if zones >= replicas || self.active_hosts().all(|host| host.nodes.len() == 1) {
            return Ok(());
        }
        let kind = if self.has_zones { "zones" } else { "hosts" };
        Err(format!(
            "with several nodes per host, {replicas} replicas need at least {replicas} {kind}, or two replicas of a key could share \
             a host; add {kind}, or use --nodes-per-host 1"
        ))
    }

    /// The failures that the cluster would not survive although an operator may expect it to.
    pub(super) fn warning(&self) -> Option<String> {
        let zones = self.nodes_by_zone();
        let (nodes, replicas) = (zones.values().sum::<usize>(), self.replicas.get());
        let (zone, most) = zones.iter().max_by_key(|(_, nodes)| **nodes)?;
        if nodes < replicas {
            Some(format!("each key will have {nodes} of {replicas} replicas until you add hosts"))
        } else if zones.len() > 1 && zones.len() < 3 {
            Some("with two zones, losing one makes keys unavailable".to_owned())
        } else {
            (zones.len() > 1 && 2 * most >= nodes).then(|| {
                format!(
                    "zone {zone} has {most} of the {nodes} nodes, so the ring cannot change while it is down"
                )
            })
        }
    }

    fn nodes_by_zone(&self) -> BTreeMap<&Zone, usize> {
        let mut zones = BTreeMap::new();
        for host in self.active_hosts() {
            *zones.entry(&host.zone).or_default() += host.nodes.len();
        }
        zones
    }
}

impl Host {
    /// Naming a host again is harmless, but cannot change it.
    fn check_unchanged(&self, zone: Option<&Zone>, size: HostSize) -> Result<(), String> {
        let is_same = zone.is_none_or(|zone| *zone == self.zone)
            && size.nodes.is_none_or(|nodes| usize::from(nodes) == self.nodes.len())
            && size.memory.is_none_or(|memory| Some(memory) == self.memory)
            && size.port.is_none_or(|port| port == self.port);
        if is_same {
            return Ok(());
        }
        Err(format!(
            "{} already has a bundle with other settings, and init never rewrites one; edit the bundle, or leave the host out",
            self.address
        ))
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::NodeId;
    use starling_core::ring::{Ring, RingMember, Slot};

    use super::*;

    fn add(layout: &mut Layout, hosts: &str, nodes: u16) -> Result<(), String> {
        let hosts: Vec<HostArg> = hosts.split(' ').map(HostArg::parse).collect::<Result<_, _>>()?;
        layout.add_hosts(&hosts, HostSize { nodes: Some(nodes), ..HostSize::default() })?;
        layout.check_separation()
    }

    fn layout(hosts: &str, nodes: u16) -> Result<Layout, String> {
        let mut layout = Layout::new("prod".to_owned(), Replicas::THREE);
        add(&mut layout, hosts, nodes).map(|()| layout)
    }

    #[test]
    fn accepted_layouts_keep_replicas_on_separate_hosts() {
        let mut uneven = layout("a b c", 1).unwrap();
        add(&mut uneven, "d", 8).unwrap();
        for layout in [layout("a b c", 4).unwrap(), layout("a=x b=x c=y d=z", 3).unwrap(), uneven] {
            let hosts =
                Vec::from_iter(layout.hosts.iter().flat_map(|host| host.nodes.iter().map(move |_| host)));
            let member = |(id, host): (u64, &&Host)| RingMember {
                zone: host.zone.clone(),
                ..RingMember::new(NodeId(id))
            };
            let ring = Ring::build(&Vec::from_iter((0..).zip(&hosts).map(member)), layout.replicas);
            for slot in Slot::all() {
                let used = BTreeSet::from_iter(
                    ring.replicas_of(slot).iter().map(|node| &hosts[node.0 as usize].address),
                );
                assert_eq!(used.len(), 3, "{layout:?}");
            }
        }
    }

    #[test]
    fn unsafe_or_mistyped_layouts_are_refused() {
        for (hosts, nodes, why) in [
            ("a b", 2, "at least 3 hosts"),
            ("a=x b=x c=y d=y", 2, "at least 3 zones"),
            ("a=x b c=y", 1, "b=ZONE"),
            ("DB1 db1.", 1, "listed twice"),
            ("2001:db8::1 [2001:DB8:0::1]", 1, "listed twice"),
            ("a=east b=East c=y", 1, "differ only in case"),
            ("a:7400", 1, "--port"),
            ("../a", 1, "host name"),
            ("192.0.2.256", 1, "not a valid IP"),
            ("0.0.0.0", 1, "one machine"),
        ] {
            let refusal = layout(hosts, nodes).unwrap_err();
            assert!(refusal.contains(why), "{hosts}: {refusal}");
        }
    }

    #[test]
    fn memory_is_divided_between_the_nodes() {
        let mut layout = layout("a b c", 1).unwrap();
        let size = |nodes| HostSize { nodes: Some(nodes), memory: Some(8 << 30), port: None };
        let host = [HostArg::parse("d").unwrap()];
        assert!(layout.add_hosts(&host, size(9)).unwrap_err().contains("too little"));
        layout.add_hosts(&host, size(4)).unwrap();
        assert_eq!((layout.hosts[0].cache_bytes(), layout.hosts[3].cache_bytes()), (None, Some(724 << 20)));
    }

    #[test]
    fn replacement_keeps_the_zone_and_gets_new_names() {
        let mut layout = layout("a b c", 2).unwrap();
        let pairs = layout.replace_host("b", "b", HostSize::default()).unwrap();
        assert_eq!(pairs, [("n3".to_owned(), "n7".to_owned()), ("n4".to_owned(), "n8".to_owned())]);
        assert_eq!((layout.hosts[3].zone.as_str(), layout.initial_nodes()), ("host2", 6));
        assert!(layout.replace_host("a", "c", HostSize::default()).unwrap_err().contains("already a host"));
    }

    #[test]
    fn applications_cannot_share_keys() {
        let mut layout = layout("a", 1).unwrap();
        layout.add_app("shop", None).unwrap();
        layout.add_app("shop", Some("shop/")).unwrap();
        assert!(layout.add_app("cart", Some("shop/cart/")).unwrap_err().contains("overlaps"));
        assert_eq!(layout.apps.len(), 1);
    }
}
