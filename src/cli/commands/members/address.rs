//! Finds a member by its address, or by the host name in its default name.

use std::net::ToSocketAddrs;

use starling_client::{MemberView, Name, Phase};
use starling_node::startup::host_in_name;
use starling_transport::address::complete;

use crate::output::node_names::find_member;

/// Checks that an argument is a node name or an address.
pub(super) fn parse_member(text: &str) -> Result<String, String> {
    let is_address = complete(text, 0).rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok() && (host.starts_with('[') || Name::new(host).is_ok())
    });
    if is_address { Ok(text.trim().to_owned()) } else { Name::new(text).map(String::from) }
}

/// The name of the only node at the address `text`, on any port if it has none, or whose name is `text` with a random
/// suffix. Returns `text` itself if it is a node's name, also that of a former member, or if no node matches.
pub(super) fn resolve(members: &[MemberView], text: &str) -> Result<String, String> {
    if find_member(members.iter(), text).is_some() {
        return Ok(text.to_owned());
    }
    let wanted = Vec::from_iter(complete(text, 0).to_socket_addrs().into_iter().flatten());
    let is_there = |member: &&MemberView| {
        member.entry.addresses.iter().any(|address| {
            wanted
                .iter()
                .any(|wanted| wanted.ip() == address.ip() && [0, address.port()].contains(&wanted.port()))
        })
    };
    let is_named = |member: &&MemberView| {
        host_in_name(member.entry.name.as_str()).is_some_and(|host| host.eq_ignore_ascii_case(text))
    };
    let current = members.iter().filter(|member| member.entry.phase < Phase::RETIRED);
    let found = current.filter(|member| is_there(member) || is_named(member));
    match Vec::from_iter(found.map(|member| member.entry.name.as_str()))[..] {
        [] => Ok(text.to_owned()),
        [only] => Ok(only.to_owned()),
        ref several => Err(format!(
            "several nodes have the address or host name {text}: name one of {}",
            several.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::replicas::tests::member;

    #[test]
    fn name_without_its_suffix_must_be_unique() {
        let named = |(name, id)| {
            let mut member = member(id);
            member.entry.name = Name::new(name).unwrap();
            member
        };
        let names = ["my-pc-k3f9a", "nas-00000", "nas-zzzzz", "tv", "tv-7d2xq", "db-1"];
        let members = Vec::from_iter(names.into_iter().zip(1..).map(named));
        for (typed, found) in [("My-PC", "my-pc-k3f9a"), ("tv", "tv"), ("my", "my"), ("db", "db")] {
            assert_eq!(resolve(&members, typed).unwrap(), found);
        }
        assert!(resolve(&members, "nas").unwrap_err().ends_with("nas-00000, nas-zzzzz"));
    }
}
