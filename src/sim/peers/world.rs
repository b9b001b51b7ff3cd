//! The machines of a cluster of peers, and the event loop that runs their nodes and commands.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use starling_admin::Operator;
use starling_client::platform::Settings;
use starling_client::{Client, Deadlines};
use starling_core::access::{AccessList, ClusterCa, Grant, KeyId, Kind, NotAdmitted, Snapshot};
use starling_core::id::SessionId;
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{
    Answer, AnswerFrame, ClientFrame, Code, Problem, Reason, Request, ServerRequest,
};
use starling_protocol::access::{AccessEnv, Edit, Keeper};
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::output::{Destination, Notice, Output};

use super::checks::Checks;
use super::commands::{Command, Success, failed};
use super::links::{Frame, Links};
use crate::clock::{self, Clock};
use crate::disk::Disk;
use crate::host::{self, Host, Process};
use crate::platform::{ClientAction, Connection, Executor, TaskId};

/// The machines that can be invited later.
const SPARES: usize = 3;

/// One machine.
pub(super) struct Peer {
    pub(super) host: Host,
    pub(super) key: KeyId,
    /// The list in its file, which is also the one in effect. `None` until an invitation has succeeded.
    pub(super) list: Option<Arc<Snapshot>>,
    pub(super) keeper: Keeper,
    pub(super) is_invited: bool,
}

/// A command that has ended.
pub(super) struct Ended {
    pub(super) number: usize,
    pub(super) host: usize,
    pub(super) command: Command,
    pub(super) began: Moment,
    pub(super) result: Result<Success, Problem>,
}

pub(super) enum Event {
    Start(usize),
    /// For the process with this boot number.
    Process(usize, u64, Duty),
    Frame(Frame),
    Request(Arc<Connection>, Box<ClientFrame>),
    Response(Arc<Connection>, Box<AnswerFrame>),
    Kill(TaskId),
}

pub(super) enum Duty {
    Wake,
    ExecuteDisk,
    SyncDisk,
    Upkeep { repeats: bool },
}

pub(super) struct World {
    pub(super) peers: Vec<Peer>,
    pub(super) links: Links,
    pub(super) checks: Checks,
    pub(super) rng: Rng,
    pub(super) now: Moment,
    pub(super) story: Vec<String>,
    pub(super) tokens: Vec<KeyId>,
    /// The future events, by time and order of scheduling.
    events: BTreeMap<(Moment, u64), Event>,
    last_number: u64,
    executor: Executor,
    /// The host and the task of each command, by its number.
    commands: Vec<(usize, TaskId)>,
    ended: Rc<RefCell<Vec<Ended>>>,
    /// The error of each command that has ended.
    errors: BTreeMap<usize, Option<Problem>>,
    /// The requests that a node has not answered yet, with the ids that their clients chose.
    requests: BTreeMap<u64, (Arc<Connection>, u64)>,
}

impl World {
    pub(super) fn new(mut rng: Rng) -> World {
        let (initial, replicas) = [(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)][rng.index(5)];
        let wrong_clock =
            rng.chance(300).then(|| (rng.index(initial), [3_600_000, -3_600_000][rng.index(2)]));
        let peers = (0..initial + SPARES).filter_map(|index| {
            let mut config = host::config(index, initial).ok()?;
            config.found = config.found.filter(|_| index < initial);
            config.replicas = Replicas::new(replicas).ok()?;
            config.seeds = (0..initial + SPARES).filter(|other| *other != index).map(host::address).collect();
            config.joins = index < initial || rng.chance(600);
            let offset = wrong_clock.filter(|(host, _)| *host == index).map_or(0, |(_, offset)| offset);
            let (host, key) =
                (Host::new(config, Clock::new(0, 0, offset), Disk::new(100, &mut rng)), random_key(&mut rng));
            Some(Peer { host, key, list: None, keeper: Keeper::new(key), is_invited: index < initial })
        });
        let mut peers = Vec::from_iter(peers);
        let mut list = AccessList::new("simulated", [new_ca(&mut rng)]);
        for (index, peer) in peers[..initial].iter().enumerate() {
            let issuer = (index > 0).then(|| peers[rng.index(index)].key);
            list.grants.insert(Grant { issuer, ..Grant::peer(peer.key, &host::name(index)) });
        }
        peers[..initial].iter_mut().for_each(|peer| peer.list = Some(Snapshot::of(list.clone())));
        let mut world = World {
            peers,
            links: Links::default(),
            checks: Checks::default(),
            rng,
            now: Moment::default(),
            story: vec![format!("{initial} peers, {replicas} replicas, wrong clock: {wrong_clock:?}")],
            tokens: Vec::new(),
            events: BTreeMap::new(),
            last_number: 0,
            executor: Executor::default(),
            commands: Vec::new(),
            ended: Rc::default(),
            errors: BTreeMap::new(),
            requests: BTreeMap::new(),
        };
        (0..initial).for_each(|host| world.schedule(Duration::ZERO, Event::Start(host)));
        world
    }

    /// The hosts of the members in the newest ring.
    pub(super) fn members(&self) -> Vec<usize> {
        let is_member = |host: &usize| {
            self.peers[*host]
                .host
                .id
                .zip(self.checks.newest_ring())
                .is_some_and(|(id, ring)| ring.members().contains(id))
        };
        (0..self.peers.len()).filter(is_member).collect()
    }

    /// The time of a correct clock, in seconds since the Unix epoch.
    pub(super) fn true_seconds(&self) -> i64 {
        (clock::EPOCH.0 / 1_000 + self.now.0 / 1_000_000) as i64
    }

    pub(super) fn has_commands(&self) -> bool {
        self.commands.iter().any(|(_, task)| self.executor.is_running(*task))
    }

    pub(super) fn note(&mut self, text: String) {
        self.story.push(format!("{} {text}", clock::show(self.now)));
    }

    pub(super) fn schedule(&mut self, delay: Duration, event: Event) {
        self.last_number += 1;
        self.events.insert((self.now + delay, self.last_number), event);
    }

    /// Schedules a duty of a host's process after a random time of up to `micros`.
    pub(super) fn schedule_duty(&mut self, host: usize, micros: u64, duty: Duty) {
        let delay = Duration::from_micros(self.rng.between(1, micros));
        self.schedule(delay, Event::Process(host, self.peers[host].host.boot, duty));
    }

    pub(super) fn run_for(&mut self, span: Duration) -> Result<(), String> {
        let until = self.now + span;
        loop {
            self.run_commands()?;
            let next_event = self.events.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at);
            let next = next_event.min(self.executor.next_deadline());
            self.now = self.now.max(next.min(until));
            if next > until {
                return Ok(());
            }
            if let Some(event) = self.events.first_entry().filter(|_| next_event == next) {
                let event = event.remove();
                self.handle(event)?;
            }
        }
    }

    /// Runs until `obstacle` finds none. It is a violation if that takes longer than `limit`.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        obstacle: impl Fn(&World) -> Option<String>,
    ) -> Result<(), String> {
        let deadline = self.now + limit;
        while let Some(obstacle) = obstacle(self) {
            if self.now > deadline {
                return Err(format!("after {limit:?} without faults, {obstacle}"));
            }
            self.run_for(Duration::from_millis(500))?;
        }
        Ok(())
    }

    /// Starts a command with a host's key and network. It is killed after `lifetime`.
    pub(super) fn start_command(&mut self, host: usize, command: Command, lifetime: Option<Duration>) {
        let (number, began, ended) = (self.commands.len(), self.now, Rc::clone(&self.ended));
        self.note(format!("#{number} on {}: {command:?}, killed after {lifetime:?}", host::name(host)));
        let own = (self.peers[host].host.config.name.clone(), self.peers[host].key);
        let others = (0..self.peers.len()).filter(|other| *other != host);
        let seeds = std::iter::once(host).chain(others).map(host::address).collect();
        let settings = Settings { seeds, deadlines: Deadlines::default(), via: None, hedge: true };
        let is_slow = self.rng.chance(250) && !matches!(command, Command::GiveUp(_));
        let prompt = Duration::from_millis(if is_slow { self.rng.below(10_000) } else { 0 });
        let connecting = Client::connect_on(self.executor.platform(number, true), settings, self.rng.fork());
        let task = self.executor.spawn(async move {
            let result = match connecting.await {
                Ok(client) => command.run(Operator::new(client, Some(own), None), prompt).await,
                Err(error) => Err(failed(error.to_string())),
            };
            ended.borrow_mut().push(Ended { number, host, command, began, result });
        });
        self.commands.push((host, task));
        lifetime.into_iter().for_each(|lifetime| self.schedule(lifetime, Event::Kill(task)));
    }

    pub(super) fn must_succeed(
        &mut self,
        host: usize,
        command: Command,
        limit: Duration,
    ) -> Result<(), String> {
        let (number, name) = (self.commands.len(), command.name());
        self.start_command(host, command, None);
        self.run_until(limit, |world| {
            (!world.errors.contains_key(&number)).then(|| format!("`{name}` has not ended"))
        })?;
        self.errors[&number]
            .as_ref()
            .map_or(Ok(()), |error| Err(format!("`{name}` failed without faults: {error}")))
    }

    /// Kills a host's process, and restarts it after `down`, or never.
    pub(super) fn crash(&mut self, host: usize, down: Option<Duration>) {
        if self.peers[host].host.process.take().is_some() {
            self.note(format!("{} exits, and is down for {down:?}", host::name(host)));
            self.peers[host].host.disk.crash(&mut self.rng);
            self.links.close(|one, other| one == host || other == host);
            down.into_iter().for_each(|down| self.schedule(down, Event::Start(host)));
        }
    }

    fn run_commands(&mut self) -> Result<(), String> {
        loop {
            let actions = self.executor.run(self.now);
            if actions.is_empty() {
                break;
            }
            for action in actions {
                match action {
                    ClientAction::Dial { client, host, reply, .. } => {
                        if self.links.are_connected(self.commands[client].0, host)
                            && self.peers[host].host.is_listening()
                        {
                            let _ = reply.try_send(self.peers[host].host.boot);
                        }
                    }
                    ClientAction::Send { connection, frame } => {
                        let delay = Duration::from_micros(self.rng.between(100, 3_000));
                        self.schedule(delay, Event::Request(connection, Box::new(frame)));
                    }
                }
            }
        }
        for ended in self.ended.take() {
            let error = ended.result.as_ref().err();
            self.note(format!(
                "#{} {}",
                ended.number,
                error.map_or("succeeds".to_owned(), |error| format!("fails: {error}"))
            ));
            self.errors.insert(ended.number, error.cloned());
            if let (Command::Invite(host, _), Ok(Success::Listed(list))) = (&ended.command, &ended.result) {
                self.peers[*host].list = Some(Snapshot::of(list.peers_only()));
                let delay = pause(&mut self.rng);
                self.schedule(delay, Event::Start(*host));
            }
            self.checks.on_ended(ended, &self.peers, self.now)?;
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Start(host) => self.start(host),
            Event::Process(host, boot, duty) if self.peers[host].host.runs(boot) => self.perform(host, duty),
            Event::Process(..) => Ok(()),
            Event::Frame(frame) => self.deliver(frame),
            Event::Request(connection, frame) => self.serve(connection, *frame),
            Event::Response(connection, frame) => {
                if self.links.are_connected(self.commands[connection.client].0, connection.host) {
                    connection.deliver(*frame);
                }
                Ok(())
            }
            Event::Kill(task) => {
                self.executor.cancel(task, self.now);
                Ok(())
            }
        }
    }

    fn start(&mut self, index: usize) -> Result<(), String> {
        let Peer { host, key, list, keeper, .. } = &mut self.peers[index];
        host.boot += 1;
        host.clock.restart(self.rng.below(1 << 40));
        let (meta, now, mut outputs) = (host.disk.open()?, host.clock.now(self.now), Vec::new());
        let end = host.disk.end().unwrap_or_default();
        let node = Node::start(host.config.clone(), &meta, end, now, self.rng.fork(), &mut outputs);
        let mut node = node.map_err(|error| format!("{} failed to start: {error}", host::name(index)))?;
        list.iter().for_each(|list| node.set_access_list(Arc::clone(list)));
        (host.process, *keeper) = (Some(Process::new(node)), Keeper::new(*key));
        self.note(format!("{} starts", host::name(index)));
        self.schedule_duty(index, 1_000_000, Duty::Upkeep { repeats: true });
        self.execute(index, outputs)
    }

    fn perform(&mut self, index: usize, duty: Duty) -> Result<(), String> {
        let host = &mut self.peers[index].host;
        let Some(process) = &mut host.process else { return Ok(()) };
        let replies = match duty {
            Duty::Wake if process.wakes_at > self.now => return Ok(()),
            Duty::Wake => {
                process.wakes_at = Moment::NEVER;
                return self.input(index, Input::Deadline);
            }
            Duty::Upkeep { repeats } => {
                let (now, boot) = (host.clock.now(self.now).monotonic, host.boot);
                if repeats {
                    self.schedule(Duration::from_secs(1), Event::Process(index, boot, duty));
                }
                let _ = self.update(index, None)?;
                if self.peers[index].keeper.must_exit(now, self.links.has_any(index)) {
                    self.crash(index, None);
                }
                return Ok(());
            }
            Duty::ExecuteDisk => {
                process.disk_is_busy = false;
                host.disk.execute()?
            }
            Duty::SyncDisk => host.disk.sync(&mut self.rng)?,
        };
        replies.into_iter().try_for_each(|reply| self.input(index, Input::Disk(reply)))?;
        if self.peers[index].host.disk.write().is_some() {
            self.schedule_duty(index, 3_000, Duty::SyncDisk);
        }
        Ok(())
    }

    /// Runs one update of a host's keeper, as its server does. Returns the result of the edit.
    pub(super) fn update(&mut self, index: usize, edit: Option<Edit>) -> Result<Result<(), String>, String> {
        let Peer { host, list, keeper, .. } = &mut self.peers[index];
        let Some(Process { node, .. }) = &mut host.process else { return Ok(Ok(())) };
        let env = AccessEnv::of(node, host.clock.now(self.now), false);
        let (update, result) = keeper.update(list.as_deref(), &env, edit);
        if let Some(new) = update.and_then(|update| keeper.on_saved(update, true)) {
            node.set_access_list(Arc::clone(&new));
            *list = Some(Arc::clone(&new));
            self.checks.on_list(index, &new, self.true_seconds())?;
            self.spread(index);
        }
        Ok(result)
    }

    pub(super) fn input(&mut self, index: usize, input: Input) -> Result<(), String> {
        let (host, mut outputs) = (&mut self.peers[index].host, Vec::new());
        let Some(process) = &mut host.process else { return Ok(()) };
        process.node.handle(host.clock.now(self.now), input, &mut outputs);
        self.execute(index, outputs)
    }

    fn execute(&mut self, index: usize, outputs: Vec<Output>) -> Result<(), String> {
        for output in outputs {
            let host = &mut self.peers[index].host;
            let Some(process) = &mut host.process else { break };
            match output {
                Output::Send { to, message } => {
                    let to = match to {
                        Destination::Node { id, .. } => {
                            self.peers.iter().position(|peer| peer.host.id == Some(id))
                        }
                        Destination::Address(address) => host::at_address(address),
                    };
                    to.into_iter().try_for_each(|to| self.send(index, to, message.clone()))?;
                }
                Output::Respond { id, answer, .. } => {
                    if let Some((connection, id)) = self.requests.remove(&id) {
                        self.respond(connection, id, answer);
                    }
                }
                Output::Disk { ticket, request } => {
                    host.disk.submit(ticket, request);
                    if !std::mem::replace(&mut process.disk_is_busy, true) {
                        self.schedule_duty(index, 100, Duty::ExecuteDisk);
                    }
                }
                Output::Notice(Notice::Started) => {
                    (process.has_started, host.id) = (true, Some(process.node.id()))
                }
                Output::Notice(Notice::Serving | Notice::Ring(_)) => {
                    if let Some(ring) = process.node.ring().cloned() {
                        let news = self.checks.on_ring(&ring, &self.peers)?;
                        news.into_iter().for_each(|news| self.note(news));
                    }
                    self.schedule_duty(index, 5_000, Duty::Upkeep { repeats: false });
                }
                Output::Notice(Notice::Retired { .. }) => self.crash(index, None),
                Output::Notice(
                    notice @ (Notice::Fenced { .. } | Notice::Denied { .. } | Notice::NameTaken { .. }),
                ) => {
                    return Err(format!("{} exits: {notice:?}", host::name(index)));
                }
                Output::Notice(_) => {}
            }
        }
        let Host { process: Some(process), clock, boot, .. } = &mut self.peers[index].host else {
            return Ok(());
        };
        let at = clock.when(process.node.next_deadline()).max(self.now + Duration::from_micros(1));
        if at < process.wakes_at {
            process.wakes_at = at;
            let event = Event::Process(index, *boot, Duty::Wake);
            self.schedule(at.since(self.now), event);
        }
        Ok(())
    }

    /// A request reaches a host. The server would refuse a key in the handshake, or close its connection.
    fn serve(&mut self, connection: Arc<Connection>, frame: ClientFrame) -> Result<(), String> {
        let (from, to) = (self.commands[connection.client].0, connection.host);
        let (caller, peer) = (self.peers[from].key, &self.peers[to]);
        if !self.links.are_connected(from, to) || peer.host.process.is_none() {
            return Ok(());
        }
        let Some(list) = peer.list.as_ref().filter(|_| peer.host.runs(connection.boot)) else {
            connection.close();
            return Ok(());
        };
        connection.acknowledge();
        let answer = match (list.admit(caller), frame.request) {
            (Err(NotAdmitted::Unknown), _) => Answer::Refused(Problem::new(Code::Forbidden, "unknown key")),
            (Err(NotAdmitted::Revoked), _) => {
                Answer::Refused(Problem::new(Code::Forbidden, "revoked key").because(Reason::KeyRevoked))
            }
            (Ok(_), Request::Server(ServerRequest::Access(request))) => self.edit(to, caller, *request)?,
            // Everyone on one side of a partition reaches everyone else there, so a relay would not help.
            (Ok(_), Request::Server(_)) => return Ok(()),
            (Ok(_), request) => {
                self.last_number += 1;
                let (id, session) = (self.last_number, SessionId(connection.client as u64));
                self.requests.insert(id, (connection, frame.id));
                return self
                    .input(to, Input::Client { session, id, deadline_ms: frame.deadline_ms, request });
            }
        };
        self.respond(connection, frame.id, answer);
        Ok(())
    }

    fn edit(&mut self, host: usize, caller: KeyId, request: AccessRequest) -> Result<Answer, String> {
        let edit = match request {
            AccessRequest::Show | AccessRequest::Enable => None,
            AccessRequest::Grant(grant) => Some(Edit::Grant { caller, grant }),
            AccessRequest::Revoke { ids, is_forced } => Some(Edit::Revoke { caller, ids, is_forced }),
            AccessRequest::Confirm => Some(Edit::Confirm { caller }),
            AccessRequest::RotateCa => Some(Edit::RotateCa { caller, ca: new_ca(&mut self.rng) }),
        };
        let result = if edit.is_some() { self.update(host, edit)? } else { Ok(()) };
        let list =
            self.peers[host].list.as_ref().map(|current| current.list.without_ca_keys()).unwrap_or_default();
        Ok(result.map_or_else(
            |why| Answer::Refused(failed(why)),
            |()| Answer::Access(Box::new(AccessAnswer::List(list))),
        ))
    }

    fn respond(&mut self, connection: Arc<Connection>, id: u64, answer: Answer) {
        let delay = Duration::from_micros(self.rng.between(100, 3_000));
        self.schedule(delay, Event::Response(connection, Box::new(AnswerFrame { id, answer })));
    }
}

pub(super) fn pause(rng: &mut Rng) -> Duration {
    let most = [20, 1_000, 8_000, 15_000][rng.index(4)];
    Duration::from_millis(rng.below(most))
}

pub(super) fn random_key(rng: &mut Rng) -> KeyId {
    KeyId(std::array::from_fn(|_| rng.bits() as u8))
}

fn new_ca(rng: &mut Rng) -> Grant {
    let id = random_key(rng);
    let ca =
        ClusterCa { after_removal: 0, generation: 1, certificate: format!("{id:?}"), key: String::new() };
    Grant::new(id, "simulated", Kind::Ca(ca))
}
