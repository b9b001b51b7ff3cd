//! A client that lists the cluster's keys page by page. Enabled for some seeds.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{History, Listing};
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, ListKeys, ListedKeys, Request};
use starling_core::wire::keys::KeyRange;

use super::probe::Probe;
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x6c69_7374;

/// How long the client waits for a page.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Lister {
    rng: Rng,
    /// The id of the last request.
    requests: u64,
    awaited: Option<Awaited>,
    /// Where the next page begins.
    from: Bytes,
    phase: Phase,
}

struct Awaited {
    client: usize,
    invoked: Moment,
    range: KeyRange,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Listing pages continuously.
    Running,
    /// The final phase, in which one full listing must complete.
    Final,
    Done,
}

impl Lister {
    pub(super) fn new(seed: u64) -> Lister {
        let rng = Rng::from_number(seed);
        Lister { rng, requests: 0, awaited: None, from: Bytes::new(), phase: Phase::Running }
    }
}

impl Probe for Lister {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        _history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        if self.phase == Phase::Done {
            return None;
        }
        self.requests += 1;
        let keys_max = [1, 3, 1_000][self.rng.index(3)];
        let range = KeyRange { from: self.from.clone(), to: None };
        self.awaited = Some(Awaited { client, invoked: cluster.now, range: range.clone() });
        actions.push(ClientAction::Ask {
            client,
            host: self.rng.index(cluster.hosts.len()),
            id: self.requests,
            deadline_ms: TIMEOUT.as_millis() as u32,
            request: Request::ListKeys(ListKeys { range, keys_max }),
        });
        Some(cluster.now + TIMEOUT)
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let Awaited { client, invoked, range } = self.awaited.take_if(|_| id == self.requests)?;
        let mut pause = Duration::from_millis(self.rng.between(1, 300));
        if let Answer::Keys(listed) = answer {
            self.from = match &listed.through {
                Some(through) => [through, &b"\0"[..]].concat().into(),
                None => Bytes::new(),
            };
            if listed.through.is_none() && self.phase == Phase::Final {
                self.phase = Phase::Done;
                history.owes_listing = false;
            }
            if self.phase == Phase::Final {
                pause = Duration::from_millis(1);
            }
            history.listings.push(page(client, range, listed, (invoked, now)));
        }
        Some(now + pause)
    }

    fn begin_final_phase(&mut self, history: &mut History) {
        (self.phase, self.from, self.awaited) = (Phase::Final, Bytes::new(), None);
        history.owes_listing = true;
    }

    fn stop(&mut self) {
        self.phase = Phase::Done;
    }

    fn is_idle(&self) -> bool {
        self.phase != Phase::Final
    }
}

fn page(client: usize, range: KeyRange, listed: ListedKeys, (invoked, ended): (Moment, Moment)) -> Listing {
    let ListedKeys { keys, undecided, through } = listed;
    Listing { client: client as u32 + 1, from: range.from, through, keys, undecided, invoked, ended }
}
