//! This machine's name, and the addresses at which other machines can reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use starling_transport::address::{NODE_PORT, source_towards};

/// How the interfaces of container and virtual machine networks are named. Such a bridge has the same address on every
/// machine, so other machines would dial themselves.
const PRIVATE_NETWORKS: [&str; 12] = [
    "docker",
    "podman",
    "nerdctl",
    "cni",
    "kube-",
    "nodelocal",
    "virbr",
    "lxcbr",
    "lxdbr",
    "incusbr",
    "vboxnet",
    "vmnet",
];

/// Reserved for documentation (RFC 5737), so normally only the default route leads there.
const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// The first label of the host name, reduced to the characters of a node name.
#[must_use]
pub fn name() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let label = host.split('.').next().unwrap_or_default().chars();
    let name = String::from_iter(label.filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(32));
    Some(name.trim_matches('-')).filter(|name| !name.is_empty()).unwrap_or("peer").to_owned()
}

/// The usable addresses, best first: that of the default route, then both families in turn, and temporary IPv6
/// addresses last. Empty if the machine is offline.
#[must_use]
pub fn addresses(with_ipv6: bool) -> Vec<IpAddr> {
    let is_running = |interface: &InterfaceAddress| {
        interface.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)
    };
    let interfaces = getifaddrs().into_iter().flatten().filter(is_running).filter_map(|interface| {
        let address = interface.address?;
        let ipv6 = address.as_sockaddr_in6().filter(|_| with_ipv6).map(|address| address.ip().into());
        Some((
            interface.interface_name,
            address.as_sockaddr_in().map(|address| address.ip().into()).or(ipv6)?,
        ))
    });
    usable(interfaces, source_towards(SocketAddr::from((ELSEWHERE, NODE_PORT))).ok(), &temporary())
}

/// The IPv6 addresses that are temporary (RFC 8981) or deprecated. Only Linux lists them here.
fn temporary() -> Vec<IpAddr> {
    const TEMPORARY_OR_DEPRECATED: u32 = 0x01 | 0x20;
    let table = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    let parse = |line: &str| {
        let [address, _, _, _, flags, ..] = Vec::from_iter(line.split_whitespace())[..] else { return None };
        let address = Ipv6Addr::from_bits(u128::from_str_radix(address, 16).ok()?);
        (u32::from_str_radix(flags, 16).ok()? & TEMPORARY_OR_DEPRECATED != 0).then_some(address.into())
    };
    table.lines().filter_map(parse).collect()
}

fn usable(
    interfaces: impl Iterator<Item = (String, IpAddr)>,
    default_route: Option<IpAddr>,
    temporary: &[IpAddr],
) -> Vec<IpAddr> {
    let is_usable = |(name, ip): &(String, IpAddr)| {
        // Docker names the bridge of a user-defined network after its id.
        let is_docker_network =
            name.strip_prefix("br-").is_some_and(|id| id.len() == 12 && u64::from_str_radix(id, 16).is_ok());
        let is_private = is_docker_network || PRIVATE_NETWORKS.iter().any(|prefix| name.starts_with(prefix));
        let is_link_local = match ip {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        !ip.is_loopback() && !is_link_local && (!is_private || Some(*ip) == default_route)
    };
    let mut addresses = Vec::from_iter(interfaces.filter(is_usable).map(|(_, ip)| ip));
    addresses.sort_by_key(|ip| (Some(*ip) != default_route, temporary.contains(ip)));
    let by_family = addresses.clone();
    let rank = |ip: &IpAddr| {
        by_family.iter().filter(|other| other.is_ipv6() == ip.is_ipv6()).position(|other| other == ip)
    };
    addresses.sort_by_key(|ip| (temporary.contains(ip), rank(ip), ip.is_ipv6()));
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_route_comes_first_temporary_addresses_last_and_bridges_are_left_out() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let interfaces = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("br-0123456789ab", "172.18.0.1"),
            ("eth0", "fe80::1"),
            ("eth0", "fd00::7e"),
            ("eth0", "fd00::1"),
            ("br-lan", "10.0.0.1"),
            ("wlan0", "192.168.1.7"),
        ];
        let found = usable(
            interfaces.map(|(name, text)| (name.into(), ip(text))).into_iter(),
            Some(ip("192.168.1.7")),
            &[ip("fd00::7e")],
        );
        assert_eq!(found, ["192.168.1.7", "fd00::1", "10.0.0.1", "fd00::7e"].map(ip));
    }
}
