//! Clients' links of limited bandwidth, and the nodes' [reply budgets](ReplyBudget). Only load tests have these, because
//! the values of other runs are too small for either to matter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem};
use starling_protocol::input::Input;
use starling_protocol::reply_budget::{ReplyBudget, SMALL_REPLY_BYTES_MAX};

use super::World;
use crate::world::cluster::Event;

/// QUIC may delay an acknowledgement for this long.
const ACK_DELAY: Duration = Duration::from_millis(25);

/// QUIC gives up on a silent client after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct ClientLinks {
    pub(crate) bytes_per_second: u64,
    /// The clients that acknowledge nothing.
    pub(crate) dead: BTreeSet<SessionId>,
    /// When each client's link, which all nodes share, has delivered the replies so far.
    idle_at: BTreeMap<SessionId, Moment>,
    budgets: BTreeMap<usize, ReplyBudget>,
}

impl World {
    /// Passes a client's request to a node, now or once there is room for its reply.
    pub(super) fn admit(&mut self, host: usize, input: Input) {
        let Some(links) = &mut self.client_links else { return self.input(host, input) };
        let disk = &self.cluster.hosts[host].disk;
        let bytes = |key: &_| disk.peek(key).flatten().map_or(0, |record| record.as_bytes().len());
        if let Some(input) = links.budgets.entry(host).or_default().admit(input, bytes, self.cluster.now()) {
            self.input(host, input);
        }
        self.start_reads(host);
    }

    /// Sends a node's response over the client's link.
    pub(super) fn respond(&mut self, host: usize, session: SessionId, id: u64, answer: Answer) {
        let (now, bytes, mut delay) = (self.cluster.now(), answer.value_bytes(), Duration::ZERO);
        if let Some(links) = &mut self.client_links {
            let budget = links.budgets.entry(host).or_default();
            if !budget.on_reply(session, id) && answer.largest_value_bytes() > SMALL_REPLY_BYTES_MAX {
                return self.respond(host, session, id, overloaded());
            }
            let idle_at = links.idle_at.entry(session).or_default();
            *idle_at =
                now.max(*idle_at) + Duration::from_micros(bytes as u64 * 1_000_000 / links.bytes_per_second);
            delay = idle_at.since(now);
            if bytes > SMALL_REPLY_BYTES_MAX {
                budget.charge(session, bytes);
                self.cluster
                    .queue
                    .push_after(delay + ACK_DELAY, Event::Acknowledged { host, session, bytes });
            }
        }
        self.clients.respond(&mut self.cluster, host, (session, id), answer, delay);
    }

    pub(super) fn acknowledge(&mut self, host: usize, session: SessionId, bytes: usize) {
        let Some(links) = &mut self.client_links else { return };
        if links.dead.contains(&session) {
            return self.cluster.queue.push_after(IDLE_TIMEOUT, Event::SessionClosed { host, session });
        }
        links.budgets.entry(host).or_default().on_acknowledged(session, bytes, self.cluster.now());
        self.start_reads(host);
    }

    pub(super) fn close_session(&mut self, host: usize, session: SessionId) {
        self.budget(host).into_iter().for_each(|budget| budget.close_session(session));
        self.start_reads(host);
    }

    fn start_reads(&mut self, host: usize) {
        let now = self.cluster.now();
        while let Some(input) = self.budget(host).and_then(|budget| budget.next(now)) {
            self.input(host, input);
        }
        for input in self.budget(host).map(|budget| budget.take_shed(now)).unwrap_or_default() {
            if let Input::Client { session, id, .. } = input {
                self.respond(host, session, id, overloaded());
            }
        }
    }

    fn budget(&mut self, host: usize) -> Option<&mut ReplyBudget> {
        self.client_links.as_mut()?.budgets.get_mut(&host)
    }
}

fn overloaded() -> Answer {
    Answer::Refused(Problem::new(Code::Overloaded, "no room for the reply"))
}
