//! Shows how to use a new token.

use std::net::SocketAddr;

use futures_lite::future::block_on;
use starling_client::Name;
use starling_transport::Scope;

use crate::cluster::access::Access;

/// Prints a `curl` command for this machine's peer, on stderr. It leaves out the token, because stderr often goes to a log.
pub(super) fn print(access: &Access, cluster: Option<&str>, scope: &Scope) {
    let is_up = |name: &Name| {
        access.client.members().iter().any(|member| member.entry.name == *name && member.reachable)
    };
    let Some(peer) = access.own_peer().filter(is_up) else { return };
    let Ok(settings) = block_on(access.client.settings(&peer)) else { return };
    let listen =
        settings.http_urls.iter().find_map(|url| url.strip_prefix("https://")?.parse::<SocketAddr>().ok());
    let Some(mut address) = listen else {
        return eprintln!(
            "note: {peer} serves no HTTPS over TCP. For curl, restart it with --https HOST:PORT"
        );
    };
    if address.ip().is_unspecified() {
        let own = access.client.members().into_iter().filter(|member| member.entry.name == peer);
        let mut ips = own.flat_map(|member| member.entry.addresses).map(|advertised| advertised.ip());
        address.set_ip(ips.find(|ip| ip.is_ipv4() || address.is_ipv6()).unwrap_or([127, 0, 0, 1].into()));
    }
    let cluster = cluster.map(|name| format!(" --cluster {}", shell_words::quote(name))).unwrap_or_default();
    // A scope is written as percent-encoded prefixes between slashes.
    let prefix = scope
        .to_string()
        .split('/')
        .next()
        .filter(|first| !first.is_empty())
        .map(|first| format!("prefix={first}&"));
    eprintln!(
        "With the token in $TOKEN, this lists some keys:\n  starling access ca{cluster} > ca.pem\n  \
         curl --cacert ca.pem --oauth2-bearer \"$TOKEN\" 'https://{address}/v1/keys?{}limit=10'",
        prefix.unwrap_or_default()
    );
}
