//! `INFO`, with the fields that clients and monitoring tools rely on.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::error::Result;
use crate::key_counts::KeyCounts;
use crate::resp::Reply;
use crate::session::Session;

/// Clients use this to decide which options they may send, such as `EXPIRE NX`.
pub(crate) const REDIS_VERSION: &str = "7.2.0";

pub(super) fn info(session: &mut Session, arguments: &[Bytes]) -> Result<Reply> {
    let is_named =
        |name: &str| arguments.iter().any(|argument| argument.eq_ignore_ascii_case(name.as_bytes()));
    // Clients send a plain `INFO` on every new connection, which must not walk all keys.
    if ["keyspace", "all", "everything"].into_iter().any(is_named) {
        KeyCounts::refresh(session);
    }
    let wants_all = arguments.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let wanted = sections(session).into_iter().filter(|(title, _)| wants_all || is_named(title));
    let texts = Vec::from_iter(wanted.map(|(title, fields)| format!("# {title}\n{fields}")));
    Ok(Reply::text(texts.join("\n").replace('\n', "\r\n")))
}

fn sections(session: &Session) -> [(&'static str, String); 8] {
    let (gateway, metrics) = (&session.gateway, &session.gateway.metrics);
    let server = format!(
        "redis_version:{REDIS_VERSION}\nstarling_version:{}\nredis_mode:standalone\narch_bits:{}\n\
         process_id:{}\nuptime_in_seconds:{}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        std::process::id(),
        gateway.started.elapsed().as_secs()
    );
    let clients = format!(
        "connected_clients:{}\nmaxclients:{}\nblocked_clients:0\n",
        metrics.open_connections(),
        gateway.connections_max
    );
    let buffers = [&gateway.input_bytes, &gateway.read_ahead_bytes, &gateway.unsent_bytes];
    let buffered: usize = buffers.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\n",
        metrics.accepted_connections(),
        metrics.commands()
    );
    let counts = session.application.key_counts.latest().into_iter();
    let keyspace = counts.map(|(database, keys)| format!("db{database}:keys={keys},expires=0,avg_ttl=0\n"));
    [
        ("Server", server),
        ("Clients", clients),
        ("Memory", format!("used_memory:{buffered}\nmaxmemory:0\nmaxmemory_policy:noeviction\n")),
        ("Persistence", "loading:0\n".to_owned()),
        ("Stats", stats),
        ("Replication", "role:master\nconnected_slaves:0\n".to_owned()),
        ("Cluster", "cluster_enabled:0\n".to_owned()),
        ("Keyspace", keyspace.collect()),
    ]
}
