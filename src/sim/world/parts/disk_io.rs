//! The timing of disk operations, and the tracing of their replies.

use std::time::Duration;

use starling_core::id::Lsn;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use crate::clock::micros;
use crate::world::cluster::{Cluster, Event};

/// Queues a request on a host's disk, and schedules its execution.
pub(crate) fn submit(cluster: &mut Cluster, index: usize, ticket: Ticket, request: DiskRequest) {
    cluster.trace.disk_asked(index, ticket, &request);
    cluster.checkers.disk_requested(&cluster.hosts, index, cluster.queue.now(), ticket, &request);
    #[cfg(feature = "planted-bugs")]
    cluster.planted.saw_disk_request(&request);
    // Some requests wait for a load, and many others overtake them.
    if request.may_wait() && ticket.0.is_multiple_of(13) {
        let event = Event::DiskLoaded {
            host: index,
            boot: cluster.hosts[index].boot,
            ticket,
            request: request.into(),
        };
        return cluster.queue.push_after(Duration::from_millis(ticket.0 % 40), event);
    }
    enqueue(cluster, index, ticket, request);
}

/// Queues a request that does not wait, or has waited.
pub(crate) fn enqueue(cluster: &mut Cluster, index: usize, ticket: Ticket, request: DiskRequest) {
    let delay = cluster.random_micros((5, 100));
    let host = &mut cluster.hosts[index];
    host.disk.submit(ticket, request);
    if host.process.as_mut().is_some_and(|process| !std::mem::replace(&mut process.disk_is_busy, true)) {
        cluster.queue.push_after(host.slowed(delay), Event::DiskExecute { host: index, boot: host.boot });
    }
}

/// Writes the next log group, if there is one, and schedules its sync. Returns the end of the group.
pub(crate) fn write_log(cluster: &mut Cluster, index: usize) -> Option<Lsn> {
    let through = cluster.hosts[index].disk.write()?;
    let delay = cluster.random_micros((100, micros(cluster.swarm.sync_max).max(100)));
    let host = &cluster.hosts[index];
    cluster.queue.push_after(host.slowed(delay), Event::DiskSynced { host: index, boot: host.boot });
    Some(through)
}

/// Shows a reply to the trace and the checkers, before the node receives it.
pub(crate) fn observe_reply(cluster: &mut Cluster, index: usize, reply: &DiskReply) {
    let (kind, number) = match reply {
        DiskReply::Applied { lsn, ticket, .. } => (b'u', lsn.0 << 32 | ticket.0),
        DiskReply::Read { lsn, ticket, .. } => (b'r', lsn.0 << 32 | ticket.0),
        DiskReply::ReadHash { lsn, ticket, .. } => (b'H', lsn.0 << 32 | ticket.0),
        DiskReply::Removed { lsn, ticket, .. } => (b'x', lsn.0 << 32 | ticket.0),
        DiskReply::Sums { ticket, .. } => (b's', ticket.0),
        DiskReply::Listed { ticket, .. } | DiskReply::DueListed { ticket, .. } => (b'l', ticket.0),
        DiskReply::History { ticket, .. } => (b'h', ticket.0),
        DiskReply::KeysListed { lsn, ticket, .. } => (b'k', lsn.0 << 32 | ticket.0),
        DiskReply::ReadMany { ticket, .. } => (b'R', ticket.0),
        DiskReply::Compared { lsn, ticket, .. } => (b'c', lsn.0 << 32 | ticket.0),
        DiskReply::MetaApplied { lsn, .. } => (b'm', lsn.0),
        DiskReply::CorruptDropped { ticket, .. } => (b'M', ticket.0),
        DiskReply::CorruptionFound { slots, .. } => (b'D', slots.len() as u64),
        DiskReply::Durable { through } => (b'd', through.0),
    };
    cluster.hash_event(kind, index, number);
    let now = cluster.now();
    if let DiskReply::Compared { ticket, .. } = reply {
        cluster.checkers.compared(index, &mut cluster.hosts[index], now, *ticket);
    }
    cluster.trace.disk_replied(now, index, reply);
}
