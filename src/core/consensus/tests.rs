//! Runs voters and competing proposers under random schedules, and checks that exactly one value is chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::*;
use crate::id::NodeId;
use crate::planted::{self, Planted};
use crate::rng::Rng;
use crate::time::Moment;

/// A bug planted in a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A voter replies before its state is durable.
    PromiseNotDurable,
    /// A proposer does not adopt a value that a voter has accepted.
    AcceptedValueDropped,
    /// A proposer reuses its ballots after a restart.
    BallotsReused,
}

type Value = u64;

enum Message {
    Request { from: usize, to: NodeId, request: Request<Value> },
    Response { from: NodeId, to: usize, response: Response<Value> },
}

#[derive(Default)]
struct VoterProcess {
    running: Voter<Value>,
    durable: Voter<Value>,
    /// Replies held back until the state is durable.
    unsent: Vec<(usize, Response<Value>)>,
}

struct ProposerProcess {
    ballots: BallotIssuer,
    proposer: Proposer<Value>,
}

/// One Paxos instance: its voters, its proposers and the messages in flight.
struct Decision {
    rng: Rng,
    bug: Option<Bug>,
    now: Moment,
    voters: BTreeMap<NodeId, VoterProcess>,
    proposers: Vec<ProposerProcess>,
    network: Vec<Message>,
    /// The voters that have accepted each proposal.
    accepted: BTreeMap<(Ballot, Value), BTreeSet<NodeId>>,
    last_value: Value,
}

impl Decision {
    fn new(seed: u64, bug: Option<Bug>) -> Decision {
        let mut rng = Rng::from_number(seed);
        let voters = 1 + rng.below(5);
        let mut decision = Decision {
            voters: (1..=voters).map(|id| (NodeId(id), VoterProcess::default())).collect(),
            proposers: Vec::new(),
            network: Vec::new(),
            accepted: BTreeMap::new(),
            now: Moment(0),
            last_value: 0,
            bug,
            rng,
        };
        for _ in 0..1 + decision.rng.below(3) {
            let process = decision.start_proposer(None);
            decision.proposers.push(process);
        }
        decision
    }

    /// Starts a proposer with a unique value. With an `index`, it is a restart of the proposer at that index.
    fn start_proposer(&mut self, index: Option<usize>) -> ProposerProcess {
        let at = index.unwrap_or(self.proposers.len());
        let actor = match self.bug {
            Some(Bug::BallotsReused) => Actor(at as u64),
            _ => Actor(self.rng.bits()),
        };
        self.last_value += 1;
        let (mut ballots, mut out) = (BallotIssuer::new(actor), Vec::new());
        let voters = (self.voters.keys().copied().collect(), self.voters.len() / 2 + 1);
        let proposer = Proposer::start(voters, self.last_value, self.now, &mut ballots, &mut out);
        self.send(at, out);
        ProposerProcess { ballots, proposer }
    }

    fn send(&mut self, from: usize, requests: Vec<(NodeId, Request<Value>)>) {
        let requests = requests.into_iter().map(|(to, request)| Message::Request { from, to, request });
        self.network.extend(requests);
    }

    fn step(&mut self, is_calm: bool) {
        match self.rng.below(if is_calm { 80 } else { 100 }) {
            0..50 => self.deliver(is_calm),
            50..60 => self.sync_voter(),
            // On a calm network, replies arrive long before requests are resent.
            60..80 => self.tick_proposers(if is_calm { 10 } else { 400 }),
            80..90 => {
                let at = self.rng.index(self.network.len().max(1));
                if at < self.network.len() {
                    self.network.swap_remove(at);
                }
            }
            90..97 => self.crash_voter(),
            _ => {
                let at = self.rng.index(self.proposers.len());
                self.proposers[at] = self.start_proposer(Some(at));
            }
        }
    }

    /// Delivers a random message. Occasionally a duplicate stays in the network.
    fn deliver(&mut self, is_calm: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.index(self.network.len());
        let is_repeated = !is_calm && self.rng.chance(100);
        match self.network.swap_remove(at) {
            Message::Request { from, to, request } => {
                if is_repeated {
                    self.network.push(Message::Request { from, to, request: request.clone() });
                }
                let Some(voter) = self.voters.get_mut(&to) else { return };
                let response = voter.running.handle(request);
                voter.unsent.push((from, response));
                if self.bug == Some(Bug::PromiseNotDurable) {
                    self.send_answers(to);
                }
            }
            Message::Response { from, to, response } => {
                if is_repeated {
                    self.network.push(Message::Response { from, to, response: response.clone() });
                }
                let mut out = Vec::new();
                self.proposers[to].proposer.handle(self.now, from, response, &mut self.rng, &mut out);
                self.send(to, out);
            }
        }
    }

    fn any_voter(&mut self) -> NodeId {
        NodeId(1 + self.rng.below(self.voters.len() as u64))
    }

    fn sync_voter(&mut self) {
        let id = self.any_voter();
        if let Some(voter) = self.voters.get_mut(&id) {
            voter.durable = voter.running.clone();
        }
        self.send_answers(id);
    }

    fn send_answers(&mut self, id: NodeId) {
        let Some(voter) = self.voters.get_mut(&id) else { return };
        for (to, response) in voter.unsent.drain(..) {
            if let (Response::Accepted { ballot }, Some(proposal)) = (&response, voter.running.accepted())
                && proposal.ballot == *ballot
            {
                self.accepted.entry((*ballot, proposal.value)).or_default().insert(id);
            }
            self.network.push(Message::Response { from: id, to, response });
        }
    }

    fn crash_voter(&mut self) {
        let id = self.any_voter();
        if let Some(voter) = self.voters.get_mut(&id) {
            voter.running = voter.durable.clone();
            voter.unsent.clear();
        }
    }

    fn tick_proposers(&mut self, after_ms: u64) {
        self.now = self.now + Duration::from_millis(self.rng.below(after_ms));
        for at in 0..self.proposers.len() {
            let mut out = Vec::new();
            let ProposerProcess { ballots, proposer } = &mut self.proposers[at];
            if self.now >= proposer.next_deadline() {
                proposer.tick(self.now, ballots, &mut out);
            }
            self.send(at, out);
        }
    }

    /// The values that a majority has accepted at one ballot, plus any that a proposer believes are chosen.
    fn chosen(&self) -> BTreeSet<Value> {
        let majority = self.voters.len() / 2 + 1;
        let by_voters = self.accepted.iter().filter(|(_, voters)| voters.len() >= majority);
        let by_proposers = self.proposers.iter().filter_map(|process| process.proposer.chosen().copied());
        by_voters.map(|((_, value), _)| *value).chain(by_proposers).collect()
    }
}

/// Runs a schedule. Returns the chosen values: more than one is a violation.
fn run(seed: u64, bug: Option<Bug>) -> BTreeSet<Value> {
    let planted = (bug == Some(Bug::AcceptedValueDropped)).then_some(Planted::AcceptedValueDropped);
    let _planted = planted::plant(planted);
    let mut decision = Decision::new(seed, bug);
    let mut chosen = BTreeSet::new();
    for _ in 0..400 {
        decision.step(false);
        chosen.extend(decision.chosen());
    }
    for _ in 0..20_000 {
        if decision.proposers.iter().all(|process| process.proposer.chosen().is_some()) {
            break;
        }
        decision.step(true);
    }
    chosen.extend(decision.chosen());
    let has_ended = decision.proposers.iter().all(|process| process.proposer.chosen().is_some());
    assert!(has_ended || bug.is_some(), "seed {seed}: a proposer did not finish on a fault-free network");
    chosen
}

#[test]
fn one_value_is_chosen_in_every_schedule() {
    for seed in 0..2_000 {
        assert_eq!(run(seed, None).len(), 1, "seed {seed}");
    }
}

#[test]
fn each_planted_bug_causes_two_values_to_be_chosen() {
    for bug in [Bug::PromiseNotDurable, Bug::AcceptedValueDropped, Bug::BallotsReused] {
        assert!((0..2_000).any(|seed| run(seed, Some(bug)).len() > 1), "{bug:?} was not detected");
    }
}

#[test]
fn a_lone_proposer_needs_two_round_trips() {
    let voters: Vec<NodeId> = (1..=3).map(NodeId).collect();
    let (mut ballots, mut rng) = (BallotIssuer::new(Actor(7)), Rng::from_number(1));
    let mut states = BTreeMap::from_iter(voters.iter().map(|voter| (*voter, Voter::default())));
    let mut out = Vec::new();
    let mut proposer = Proposer::start((voters, 2), "value", Moment(0), &mut ballots, &mut out);
    for _ in 0..2 {
        assert_eq!((out.len(), proposer.chosen()), (3, None));
        for (to, request) in std::mem::take(&mut out) {
            let response = states.get_mut(&to).unwrap().handle(request);
            proposer.handle(Moment(0), to, response, &mut rng, &mut out);
        }
    }
    assert_eq!((out.len(), proposer.chosen()), (0, Some(&"value")));
    assert_eq!(proposer.next_deadline(), Moment::NEVER);
}

#[test]
fn issuer_switches_actor_if_one_register_is_far_ahead() {
    let mut issuer = BallotIssuer::new(Actor(5));
    let ahead = Ballot { round: 1_000, actor: Actor(9) };
    assert_eq!(issuer.issue_from(10, 100, Some(ahead)), Ballot { round: 1_001, actor: Actor(5) });
    let next = issuer.issue_from(11, 100, None);
    assert!(next.round == 11 && next.actor != Actor(5), "{next:?}");
    let near = issuer.issue_from(12, 100, Some(Ballot { round: 50, ..ahead }));
    assert_eq!(issuer.issue_from(13, 100, None), Ballot { round: 52, ..near }, "no round is used twice");
}
