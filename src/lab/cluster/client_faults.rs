//! Faults between clients and the cluster: lost requests, lost replies, late replies, and transactions whose client dies.
//!
//! ```text
//! Redis client ──▶ the lab's gateway ───────────────┐
//!                                                   ├─▶ ClientFaults::next_write
//! HTTP or QUIC client ──▶ node ── UDP ──▶ responder ┘
//! ```
//!
//! All writes are decided here, so a count such as "the next three" holds across nodes and protocols.

pub mod command;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_io::Async;
use starling_core::causality::Dot;
use starling_core::codec;
use starling_core::rng::Rng;
use starling_core::wire::client::{ClientFault, FaultQuery};

use self::command::{Rule, Writes};

/// The rules in effect, at most one for each kind of fault. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ClientFaults(Arc<Mutex<BTreeMap<u8, ActiveRule>>>);

#[derive(Debug)]
struct ActiveRule {
    rule: Rule,
    rng: Rng,
    injected: u64,
    /// The primary locks of the transactions that the rule has killed.
    killed: BTreeSet<Dot>,
}

impl ActiveRule {
    fn hits_next_write(&mut self) -> bool {
        let hits = match self.rule.writes {
            Writes::Next(count) => self.injected < u64::from(count),
            Writes::Share { per_mille, .. } => self.rng.chance(per_mille.into()),
        };
        self.injected += u64::from(hits);
        hits
    }
}

const KILL_RANK: u8 = 3;

/// A write gets the fault of the lowest rank that hits it.
fn rank(fault: ClientFault) -> u8 {
    match fault {
        ClientFault::LoseRequest => 0,
        ClientFault::LoseReply => 1,
        ClientFault::DelayReply { .. } => 2,
        ClientFault::KillTransaction { .. } => KILL_RANK,
    }
}

impl ClientFaults {
    /// Replaces the rule for this kind of fault.
    pub fn set(&self, rule: Rule) {
        let rank = rank(rule.fault);
        let seed = if let Writes::Share { seed, .. } = rule.writes { seed } else { 0 };
        // Rules with the same seed must not make the same choices.
        let rng = Rng::from_number(seed ^ (u64::from(rank) << 62));
        if rule.is_off() {
            self.lock().remove(&rank);
        } else {
            self.lock().insert(rank, ActiveRule { rule, rng, injected: 0, killed: BTreeSet::new() });
        }
    }

    pub fn heal(&self) {
        self.lock().clear();
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Each rule as a command, with the number of writes that it has hit.
    #[must_use]
    pub fn described(&self) -> Vec<String> {
        self.lock().values().map(|active| format!("{} ({} injected)", active.rule, active.injected)).collect()
    }

    /// Decides what happens to one write.
    #[must_use]
    pub fn next_write(&self) -> Option<ClientFault> {
        self.lock()
            .range_mut(..KILL_RANK)
            .find_map(|(_, active)| active.hits_next_write().then_some(active.rule.fault))
    }

    fn answer(&self, query: FaultQuery) -> Option<ClientFault> {
        match query {
            FaultQuery::Write => self.next_write(),
            FaultQuery::Commit { lock, is_exempt } => {
                self.kill(lock, true).or_else(|| (!is_exempt).then(|| self.next_write()).flatten())
            }
            FaultQuery::Release { lock } => self.kill(lock, false),
        }
    }

    /// The fault for a step of the transaction with this primary lock, if its client has died or dies now. A client
    /// that cannot release its primary releases no other lock either.
    fn kill(&self, lock: Dot, is_commit: bool) -> Option<ClientFault> {
        let mut rules = self.lock();
        let active = rules.get_mut(&KILL_RANK)?;
        if !active.killed.contains(&lock) {
            (is_commit && active.hits_next_write()).then_some(())?;
            active.killed.insert(lock);
            if active.rule.fault == (ClientFault::KillTransaction { has_committed: true }) {
                return Some(ClientFault::LoseReply);
            }
        }
        Some(active.rule.fault)
    }

    /// Starts answering the [nodes' questions](starling_core::wire::client_fault) until the process exits, and
    /// returns the port.
    pub(crate) fn start_responder(&self) -> io::Result<u16> {
        let socket = Async::<UdpSocket>::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (port, faults) = (socket.get_ref().local_addr()?.port(), self.clone());
        async_std::task::spawn(async move {
            let mut query = [0; 64];
            while let Ok((length, node)) = socket.recv_from(&mut query).await {
                let fault = codec::decode(&query[..length]).ok().and_then(|query| faults.answer(query));
                // The node may have been killed meanwhile.
                let _ = socket.send_to(&codec::encode(&fault), node).await;
            }
        });
        Ok(port)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u8, ActiveRule>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl starling_redis::FaultInjector for ClientFaults {
    fn is_active(&self) -> bool {
        !self.is_empty()
    }

    fn next_write(&self) -> Option<ClientFault> {
        ClientFaults::next_write(self)
    }
}

#[cfg(test)]
mod tests {
    use ClientFault::{DelayReply, LoseReply, LoseRequest};

    use super::*;

    fn with(lines: &[&str]) -> ClientFaults {
        let faults = ClientFaults::default();
        for line in lines {
            faults.set(Rule::parse(&starling_text::words::split(line).unwrap()).unwrap().unwrap());
        }
        faults
    }

    fn writes(faults: &ClientFaults, count: usize) -> Vec<Option<ClientFault>> {
        (0..count).map(|_| faults.next_write()).collect()
    }

    #[test]
    fn each_write_uses_up_one_rule() {
        let faults = with(&["delay-reply 5ms next", "lose-reply next 2", "lose-request next"]);
        let hit = [LoseRequest, LoseReply, LoseReply, DelayReply { millis: 5 }].map(Some);
        assert_eq!(writes(&faults, 5), [&hit[..], &[None]].concat());
        assert_eq!(faults.described()[1], "lose-reply next 2 (2 injected)");
    }

    #[test]
    fn seed_decides_which_writes_a_percentage_hits() {
        let hit = |line| writes(&with(&[line]), 1_000);
        assert_eq!(hit("lose-reply 20% seed=1"), hit("lose-reply 20% seed=1"));
        assert_ne!(hit("lose-reply 20% seed=1"), hit("lose-reply 20% seed=2"));
        assert!((150..250).contains(&hit("lose-reply 20%").iter().flatten().count()));
    }

    #[test]
    fn later_rule_replaces_an_earlier_one_of_its_kind() {
        assert_eq!(writes(&with(&["lose-reply 100%", "lose-reply next"]), 2), [Some(LoseReply), None]);
        for off in ["delay-reply off", "delay-reply 0", "delay-reply 1s 0%", "delay-reply 1s next 0"] {
            assert!(with(&["delay-reply 1s", off]).is_empty(), "{off}");
        }
    }
}
