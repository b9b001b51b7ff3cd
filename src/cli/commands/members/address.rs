//! Finds a member by its address.

use std::net::ToSocketAddrs;

use starling_client::{MemberView, Name, Phase};
use starling_transport::address::complete;

use crate::output::node_names::find_member;

/// Checks that an argument is a node name or an address.
pub(super) fn parse_member(text: &str) -> Result<String, String> {
    let is_address = complete(text, 0).rsplit_once(':').is_some_and(|(host, port)| {
        port.parse::<u16>().is_ok() && (host.starts_with('[') || Name::new(host).is_ok())
    });
    if is_address { Ok(text.trim().to_owned()) } else { Name::new(text).map(String::from) }
}

/// The name of the only node at the address `text`, on any port if it has none. Returns `text` itself if it is a
/// node's name, also that of a former member, or if no node has that address.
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
    let found = members.iter().filter(|member| member.entry.phase < Phase::RETIRED).filter(is_there);
    match Vec::from_iter(found.map(|member| member.entry.name.as_str()))[..] {
        [] => Ok(text.to_owned()),
        [only] => Ok(only.to_owned()),
        ref several => {
            Err(format!("several nodes have the address {text}: name one of {}", several.join(", ")))
        }
    }
}
