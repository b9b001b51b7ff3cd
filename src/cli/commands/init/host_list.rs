//! Parses the hosts on the command line.

use std::net::{IpAddr, Ipv4Addr};

use starling_core::ring::Zone;

use crate::commands::cert::parse_host;

/// `ADDRESS` or `ADDRESS=ZONE`.
#[derive(Clone, Debug)]
pub(super) struct HostArg {
    pub(super) address: String,
    pub(super) zone: Option<Zone>,
}

/// Hosts are separated by commas, line breaks or spaces. A zone may contain spaces too.
pub(super) fn parse_hosts(arguments: &[String]) -> Result<Vec<HostArg>, String> {
    let items = arguments.iter().flat_map(|argument| argument.split([',', '\n']));
    let words = items.flat_map(|item| match item.matches('=').count() {
        1 => vec![item.trim()],
        _ => item.split_whitespace().collect(),
    });
    words.map(|word| HostArg::parse(word).map_err(|why| format!("invalid host {word:?}: {why}"))).collect()
}

impl HostArg {
    pub(super) fn parse(text: &str) -> Result<HostArg, String> {
        let Some((address, zone)) = text.split_once('=') else {
            return Ok(HostArg { address: parse_address(text)?, zone: None });
        };
        let (address, zone) = (parse_address(address)?, zone.trim());
        let is_node_name = address.trim_end_matches(|c: char| c.is_ascii_digit()) == "n";
        let is_address = zone.parse::<IpAddr>().is_ok()
            || zone.split_once('.').is_some_and(|(first, _)| is_node_name || first == address);
        if is_address && !address.contains(['.', ':']) {
            return Err(format!(
                "the form is ADDRESS=ZONE, not NAME=ADDRESS; init names the nodes itself, so write only {zone}"
            ));
        }
        Ok(HostArg { address, zone: Some(Zone::new(zone).map_err(|error| error.to_string())?) })
    }
}

/// Such as `192.0.2.1-3`, `192.0.2.0/30`, `db[1-3]` or `db{1..3}`.
fn is_range(text: &str) -> bool {
    let follows_address =
        text.split_once(['-', '/']).is_some_and(|(first, _)| first.parse::<Ipv4Addr>().is_ok());
    follows_address || text.find(['[', '{']) > Some(0) || text.find("..") > Some(0)
}

/// Normalises an IP address or a host name.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    if is_range(text) {
        return Err(format!(
            "{text} is a range; list each host, or let the shell do it, as in 192.0.2.{{1..3}} without quotes"
        ));
    }
    if text.contains('@') {
        return Err(format!(
            "{text} has a user name; leave it out, and set SSH_USER when you run the install script"
        ));
    }
    let host = parse_host(text).map_err(|why| format!("{why}; --port sets the port"))?;
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => {
            Err(format!("{ip} is not the address of one machine"))
        }
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if host.starts_with(['*', '-']) || host.len() > 253 => {
            Err(format!("{host} is not a host name"))
        }
        Err(_) if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => {
            Err(format!("{host} is not a valid IP address"))
        }
        Err(_) => Ok(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_typed_or_the_problem_is_named() {
        for arguments in [
            &["a,", "b,", "c"][..],
            &["a, b c"],
            &["a=rack 1\r\nb=y c=z\n"],
            &["db-1,[::2],10.0.0.1=10.0.0.1"],
        ] {
            let arguments = Vec::from_iter(arguments.iter().map(ToString::to_string));
            assert_eq!(parse_hosts(&arguments).unwrap().len(), 3);
        }
        for (texts, why) in [
            ("n1=10.0.0.1 db=fd00::1 n1=db.example db=db.example.org", "not NAME=ADDRESS"),
            ("10.0.0.1-3 10.0.0.1-10.0.0.3 10.0.0.0/30 db[1-3] db{1..3} db1..3", "is a range"),
            ("root@db1", "SSH_USER"),
        ] {
            texts
                .split(' ')
                .for_each(|text| assert!(HostArg::parse(text).unwrap_err().contains(why), "{text}"));
        }
    }
}
