//! Drives the protocol's node: passes it inputs and executes its outputs, under one lock.

mod activity;
mod disk_health;
mod members;
mod notices;
mod reports;
mod responses;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_std::channel::{Receiver, Sender, bounded, unbounded};
use event_listener::Event;
use futures_lite::future;
use starling_core::id::{Incarnation, NodeId, SessionId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::time::{Moment, Now};
use starling_core::wire::client::{Answer, ClientFault, Code, NodeSettings, Problem, Request};
use starling_core::wire::peer::{Hello, PeerMessage};
use starling_core::wire::run_history::RunHistory;
use starling_disk::{Disk, DiskOptions};
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::output::Output;
use starling_protocol::reply_budget::{ReplyBudget, SMALL_REPLY_BYTES_MAX};
use starling_storage::op::DiskReply;
use starling_transport::link::LinkSender;
use starling_transport::meter::Meter;
use starling_transport::scope::Scope;

use self::disk_health::SlowDisks;
use super::RunError;
use super::access::Access;
use super::activity::RequestTracker;
use super::client_faults::ClientFaults;
use super::clock::Clock;
use super::lab_tap::LabTap;
use super::peers::Peers;
use super::waiting_inputs::WaitingInputs;

/// Outputs are executed in groups of this many, so that a group's records fit in the CPU cache.
const PREFETCH_GROUP: usize = 64;

/// Connects a node to its disk and its connections. A task that has an input takes the lock, handles the
/// input, and executes all resulting outputs. There is a single executor thread, so only a configuration
/// reload contends for the lock.
pub(super) struct Driver {
    state: Mutex<DriverState>,
    peers: Peers,
    /// `None` for a node that has its own CA.
    access: Option<Access>,
    upkeep_due: Event,
    client_faults: ClientFaults,
    clock: Clock,
    /// Wakes the timer task when the node's next deadline moves earlier.
    deadline_moved: Arc<Event>,
    /// Signalled when the node has finished its requests after [`Input::Stop`].
    stopped: (Sender<()>, Receiver<()>),
    /// Receives the first fatal error.
    failed: (Sender<RunError>, Receiver<RunError>),
    /// The large replies that have been acknowledged or discarded.
    released: (Sender<Released>, Receiver<Released>),
}

/// A client, and the size of a reply.
type Released = (SessionId, usize);

/// A client connection.
struct Session {
    link: LinkSender,
    meter: Arc<Meter>,
    scope: Scope,
}

/// The state under the lock.
struct DriverState {
    node: Node,
    /// `None` after the node has stopped.
    disk: Option<Disk>,
    /// The disk space that the node was last told about.
    disk_space: DiskSpace,
    slow_disks: SlowDisks,
    sessions: BTreeMap<SessionId, Session>,
    /// The sessions that each carry one [relayed](super::relay) question, with the links that they came on.
    relayed: BTreeMap<SessionId, LinkSender>,
    /// Since when each member has been down.
    down_since: BTreeMap<NodeId, Moment>,
    /// The requests in flight whose replies the lab wants lost or delayed.
    faulty_replies: BTreeMap<(SessionId, u64), ClientFault>,
    /// The number of the latest session.
    last_session: u64,
    waiting: WaitingInputs,
    reply_budget: ReplyBudget,
    /// Outputs that have not been executed yet.
    outputs: Vec<Output>,
    /// An empty buffer, reused by [`Driver::execute_outputs`].
    spare_outputs: Vec<Output>,
    /// Disk replies that have not been passed to the node yet.
    replies: Vec<DiskReply>,
    /// The deadline that the timer task is currently waiting for.
    timer_deadline: Moment,
    settings: NodeSettings,
    requests: RequestTracker,
    /// Only the nodes of a lab have a tap.
    tap: Option<LabTap>,
}

impl Driver {
    /// Creates the driver and executes `outputs`, which the node produced on startup.
    pub(super) fn new(
        mut node: Node,
        disk: Disk,
        outputs: Vec<Output>,
        peers: Peers,
        access: Option<Access>,
        clock: Clock,
    ) -> Arc<Driver> {
        access.iter().filter_map(|access| access.shared.list()).for_each(|list| node.set_access_list(list));
        let state = DriverState {
            node,
            disk: Some(disk),
            disk_space: DiskSpace::UNKNOWN,
            slow_disks: SlowDisks::default(),
            sessions: BTreeMap::new(),
            relayed: BTreeMap::new(),
            down_since: BTreeMap::new(),
            faulty_replies: BTreeMap::new(),
            last_session: 0,
            waiting: WaitingInputs::default(),
            reply_budget: ReplyBudget::default(),
            outputs,
            spare_outputs: Vec::new(),
            replies: Vec::new(),
            timer_deadline: Moment::NEVER,
            settings: NodeSettings::default(),
            requests: RequestTracker::default(),
            tap: None,
        };
        let driver = Driver {
            state: Mutex::new(state),
            peers,
            access,
            upkeep_due: Event::new(),
            client_faults: ClientFaults::default(),
            clock,
            deadline_moved: Arc::default(),
            stopped: bounded(1),
            failed: bounded(1),
            released: unbounded(),
        };
        let driver = Arc::new(driver);
        driver.peers.set_driver(&driver);
        driver.process_outputs(&mut driver.lock(), clock.now());
        driver
    }

    /// Passes inputs to the node, in order, except that some may wait for the [disk](WaitingInputs) or the
    /// [reply budget](ReplyBudget).
    pub(super) fn handle(&self, inputs: impl IntoIterator<Item = Input>) {
        let Some(mut state) = self.lock_unless_poisoned() else { return };
        let _panic_reporter = PanicReporter(self);
        // Read the clock once for the whole batch, which takes well under a millisecond.
        let now = self.clock.now();
        state.explain_overdue_requests(now.monotonic);
        let may_wait = !state.node.was_just_paused(now.monotonic);
        for input in inputs {
            if let Input::Client { session, id, request, .. } = &input {
                state.requests.begin((*session, *id), request, now.monotonic);
            }
            self.admit(&mut state, input, may_wait, now);
        }
        self.process_outputs(&mut state, now);
    }

    /// Passes an input to the node, unless it has to wait for the disk or the reply budget.
    fn admit(&self, state: &mut DriverState, input: Input, may_wait_for_disk: bool, now: Now) {
        let DriverState { disk, waiting, reply_budget, .. } = state;
        let admitted = match disk {
            Some(disk) if may_wait_for_disk => waiting.admit(input, disk, now.monotonic),
            _ => Some(input),
        };
        let record_bytes =
            |key: &_| disk.as_ref().map_or(0, |disk| disk.large_record_bytes(key, SMALL_REPLY_BYTES_MAX));
        if let Some(input) = admitted.and_then(|input| reply_budget.admit(input, record_bytes, now.monotonic))
        {
            self.pass_to_node(state, input, now);
        }
    }

    fn pass_to_node(&self, state: &mut DriverState, input: Input, now: Now) {
        let DriverState { node, outputs, tap, .. } = state;
        if let Some(tap) = tap {
            tap.observe(|tap| tap.input(node, &input));
        }
        node.handle_in_batch(now, input, outputs);
        // Execute these inputs' outputs while their data is still in the CPU cache.
        if outputs.len() >= PREFETCH_GROUP {
            self.execute_outputs(state, now);
        }
    }

    /// Passes a peer's messages to the node.
    pub(super) fn handle_peer_messages(&self, from: NodeId, messages: impl IntoIterator<Item = PeerMessage>) {
        self.handle(messages.into_iter().map(|message| Input::Peer { from, message }));
    }

    /// Registers a client connection and returns its session id.
    pub(super) fn open_session(&self, link: LinkSender, meter: Arc<Meter>, scope: Scope) -> SessionId {
        let mut state = self.lock();
        state.last_session += 1;
        let session = SessionId(state.last_session);
        state.sessions.insert(session, Session { link, meter, scope });
        session
    }

    /// Passes a request to the node, and sends its answer to the other node that relayed it.
    pub(super) fn handle_relayed(&self, link: LinkSender, id: u64, request: Request) {
        let mut state = self.lock();
        state.last_session += 1;
        let session = SessionId(state.last_session);
        state.relayed.insert(session, link);
        drop(state);
        self.handle([Input::Client { session, id, deadline_ms: 5_000, request }]);
    }

    /// Removes a client's session. Later responses to it are dropped.
    pub(super) fn close_session(&self, session: SessionId) {
        let mut state = self.lock();
        state.sessions.remove(&session);
        state.reply_budget.close_session(session);
        state.faulty_replies.retain(|(owner, _), _| *owner != session);
    }

    pub(super) fn client_faults(&self) -> &ClientFaults {
        &self.client_faults
    }

    /// Loses or delays the reply to a request that is about to be passed to the node.
    pub(super) fn inject_into_reply(&self, session: SessionId, id: u64, fault: ClientFault) {
        self.lock().faulty_replies.insert((session, id), fault);
    }

    /// The first message to send on a link to a peer. `None` while the node must not communicate: before its
    /// new incarnation is durable, and after it has stopped.
    pub(super) fn hello(&self) -> Option<Hello> {
        self.lock_unless_poisoned()?.node.hello(super::program_version())
    }

    /// The history to send to this peer on a new link.
    pub(super) fn run_history(&self, peer: NodeId) -> Option<RunHistory> {
        Some(self.lock_unless_poisoned()?.node.membership().runs().history(peer))
    }

    /// The offset of the node's clock from node time, in milliseconds (positive: ahead), and the node's
    /// advertised addresses.
    pub(super) fn clock_and_addresses(&self) -> Option<(i64, Vec<SocketAddr>)> {
        let state = self.lock_unless_poisoned()?;
        let membership = state.node.membership();
        Some((membership.clock().offset(), membership.own().addresses.clone()))
    }

    /// Checks whether the process that runs `incarnation` of `member` is outdated, because the member has
    /// since been recovered in another process. If so, returns the gossip message that tells the outdated
    /// process to exit. The message carries the member's new membership entry.
    pub(super) fn later_process(&self, member: NodeId, incarnation: Incarnation) -> Option<PeerMessage> {
        self.lock_unless_poisoned()?
            .node
            .membership()
            .later_process(member, incarnation)
            .map(PeerMessage::Gossip)
    }

    /// Applies new disk options and updates the settings reported to clients.
    pub(super) fn reconfigure(&self, options: &DiskOptions, settings: NodeSettings) {
        let mut state = self.lock();
        state.settings = settings;
        if let Some(disk) = state.disk.as_mut() {
            disk.reconfigure(options);
        }
    }

    pub(super) fn set_tap(&self, tap: LabTap) {
        self.lock().tap = Some(tap);
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn access(&self) -> Option<&Access> {
        self.access.as_ref()
    }

    /// Notify this to run the [upkeep](super::upkeep) now.
    pub(super) fn upkeep_due(&self) -> &Event {
        &self.upkeep_due
    }

    /// Whether the node still has its data directory.
    pub(super) fn is_running(&self) -> bool {
        self.lock().disk.is_some()
    }

    /// Makes the process exit.
    pub(super) fn fail(&self, error: RunError) {
        let _ = self.failed.0.try_send(error);
    }

    /// Passes [`Input::Deadline`] to the node whenever its next deadline has passed, until the driver is
    /// dropped.
    pub(super) async fn run_timer(driver: Weak<Driver>) {
        loop {
            let Some(strong) = driver.upgrade() else { return };
            let deadline_moved = strong.deadline_moved.listen();
            let (deadline, clock) = {
                let Some(mut state) = strong.lock_unless_poisoned() else { return };
                state.timer_deadline = state.node.next_deadline();
                (state.timer_deadline, strong.clock)
            };
            // A sleeping timer must not keep the driver alive.
            drop(strong);
            // Without a deadline, the timer wakes once an hour and does nothing.
            let wait = clock.until(deadline).unwrap_or(Duration::from_secs(3_600));
            if wait.is_zero() {
                // With very short periods a deadline is always due, and the sockets need their turn too.
                future::yield_now().await;
            } else {
                let timer = async {
                    async_io::Timer::after(wait).await;
                };
                future::or(timer, deadline_moved).await;
            }
            if clock.now().monotonic >= deadline {
                let Some(strong) = driver.upgrade() else { return };
                // A hung disk thread sends no wake-up, so poll the disk here too.
                strong.poll_disk();
                strong.handle([Input::Deadline]);
            }
        }
    }

    /// Polls the disk whenever one of its threads sends a wake-up.
    pub(super) async fn run_disk(driver: Weak<Driver>, disk_wakeups: Receiver<()>) {
        while disk_wakeups.recv().await.is_ok() {
            let Some(driver) = driver.upgrade() else { return };
            driver.poll_disk();
        }
    }

    fn poll_disk(&self) {
        let Some(mut guard) = self.lock_unless_poisoned() else { return };
        let _panic_reporter = PanicReporter(self);
        let state = &mut *guard;
        pace_scrub(state, self.clock.now());
        let Some(disk) = state.disk.as_mut() else { return };
        match disk.poll(&mut state.replies) {
            Ok(()) => {
                let (now, space, loaded) = (self.clock.now(), disk.space(), disk.take_loaded());
                let bulk_through = disk.bulk_loaded_through();
                state.explain_overdue_requests(now.monotonic);
                handle_disk_replies(state, now);
                for input in state.waiting.release(&loaded, bulk_through, now.monotonic) {
                    self.admit(state, input, false, now);
                }
                // The size of the data changes with every write, so it is passed on only in steps of 1 MiB.
                let coarse = |space: DiskSpace| DiskSpace { data_bytes: space.data_bytes >> 20, ..space };
                if coarse(space) != coarse(state.disk_space) {
                    state.disk_space = space;
                    state.node.handle_in_batch(now, Input::DiskSpace(space), &mut state.outputs);
                }
                self.process_outputs(state, now);
            }
            Err(poisoned) => self.fail(poisoned.into()),
        }
    }

    /// Asks the node to stop, and waits up to `timeout` for requests in flight to finish.
    pub(super) async fn stop(&self, timeout: Duration) {
        if let Some(mut state) = self.lock_unless_poisoned() {
            let (_panic_reporter, now) = (PanicReporter(self), self.clock.now());
            for input in std::iter::once(Input::Stop).chain(state.waiting.close(now.monotonic)) {
                self.pass_to_node(&mut state, input, now);
            }
            self.process_outputs(&mut state, now);
        }
        let finished = async {
            let _ = self.stopped.1.recv().await;
            true
        };
        let timed_out = async {
            async_io::Timer::after(timeout).await;
            false
        };
        if !future::or(finished, timed_out).await {
            tracing::warn!("timed out waiting for requests in flight; stopping anyway");
        }
    }

    /// Takes the disk so that it can be closed. Later disk requests from the node are dropped.
    pub(super) fn take_disk(&self) -> Option<Disk> {
        self.lock().disk.take()
    }

    pub(super) fn clients(&self) -> Vec<LinkSender> {
        self.lock().sessions.values().map(|session| session.link.clone()).collect()
    }

    /// Waits until the disk fails, the node panics, or the protocol says that this process must exit, for
    /// example because another process has replaced it or its data directory is an old copy.
    pub(super) async fn failure(&self) -> RunError {
        match self.failed.1.recv().await {
            Ok(error) => error,
            Err(_) => future::pending().await,
        }
    }

    /// Locks the state even after a panic. Use this only for fields that a panic cannot leave inconsistent.
    fn lock(&self) -> MutexGuard<'_, DriverState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the state to use the node. `None` after a panic, which may have left the node's state
    /// inconsistent.
    fn lock_unless_poisoned(&self) -> Option<MutexGuard<'_, DriverState>> {
        self.state.lock().ok()
    }

    /// Executes all outputs, including those that result from disk replies.
    fn execute_outputs(&self, state: &mut DriverState, now: Now) {
        let mut outputs = std::mem::take(&mut state.spare_outputs);
        while !state.outputs.is_empty() {
            std::mem::swap(&mut outputs, &mut state.outputs);
            let mut rest = outputs.drain(..);
            while let Some(group) = rest.as_slice().chunks(PREFETCH_GROUP).next() {
                prefetch(state, group);
                let answered_at = self.clock.now().monotonic;
                for output in rest.by_ref().take(PREFETCH_GROUP) {
                    self.execute_output(state, output, now, answered_at);
                }
            }
        }
        state.spare_outputs = outputs;
    }

    /// Ends a batch: executes the remaining outputs, dispatches jobs to the disk threads, and sets the timer.
    fn process_outputs(&self, state: &mut DriverState, now: Now) {
        if let Some(cluster) = state.node.cluster() {
            self.peers.endpoint().set_cluster(cluster);
        }
        self.execute_outputs(state, now);
        while let Some(input) = state.reply_budget.next(now.monotonic) {
            self.admit(state, input, true, now);
            self.execute_outputs(state, now);
        }
        for (shed, why) in [
            (state.waiting.take_shed(now.monotonic), "the node's disk is too slow to read the key"),
            (state.reply_budget.take_shed(now.monotonic), responses::OVER_BUDGET),
        ] {
            // A peer resends its request, as after a loss in the network.
            for input in shed {
                if let Input::Client { session, id, .. } = input {
                    let answer = Answer::Refused(Problem::new(Code::Overloaded, why));
                    state.outputs.push(Output::Respond { session, id, answer });
                }
            }
        }
        self.execute_outputs(state, now);
        pace_scrub(state, now);
        if let Some(disk) = state.disk.as_mut() {
            disk.dispatch_jobs();
        }
        state.node.end_batch(now);
        let deadline = state.node.next_deadline();
        if deadline < state.timer_deadline {
            state.timer_deadline = deadline;
            self.deadline_moved.notify(1);
        }
    }

    fn execute_output(&self, state: &mut DriverState, output: Output, now: Now, answered_at: Moment) {
        if let Some(tap) = &state.tap {
            tap.observe(|tap| tap.output(&state.node, &output));
        }
        match output {
            Output::Send { to, message } => {
                let addresses = |id| state.node.membership().addresses(id).to_vec();
                self.peers.send(now.monotonic, to, &message, addresses);
            }
            Output::Respond { session, id, answer } => {
                self.respond(state, (session, id), answer, answered_at)
            }
            Output::Disk { ticket, request } => {
                let Some(disk) = state.disk.as_mut() else { return };
                match disk.submit(ticket, request, &mut state.replies) {
                    Ok(()) => handle_disk_replies(state, now),
                    Err(poisoned) => self.fail(poisoned.into()),
                }
            }
            Output::Notice(notice) => self.on_notice(state, &notice),
        }
    }
}

fn prefetch(state: &DriverState, outputs: &[Output]) {
    let Some(disk) = &state.disk else { return };
    disk.prefetch(outputs.iter().filter_map(|output| match output {
        Output::Disk { request, .. } => Some(request),
        _ => None,
    }));
}

/// Passes the disk's replies to the node.
fn handle_disk_replies(state: &mut DriverState, now: Now) {
    let DriverState { node, replies, outputs, .. } = state;
    for reply in replies.drain(..) {
        node.handle_in_batch(now, Input::Disk(reply), outputs);
    }
}

/// Counts the bytes read by the scrub (the disk's background scan for corruption) against the node's repair
/// budget, before the disk continues scrubbing.
fn pace_scrub(state: &mut DriverState, now: Now) {
    let DriverState { node, disk, .. } = state;
    if let Some(disk) = disk.as_mut() {
        disk.pace_scrub(|bytes| node.charge_scrub(now, bytes));
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // Make the timer task exit now rather than at its next deadline.
        self.deadline_moved.notify(usize::MAX);
    }
}

/// Reports a panic in the node's code as a fatal error. Without this guard, the executor would carry on with
/// its other tasks, and the node would stay connected but unresponsive, which is worse for its peers than a
/// stopped node.
struct PanicReporter<'a>(&'a Driver);

impl Drop for PanicReporter<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.0.failed.0.try_send(RunError::Panicked);
        }
    }
}

#[cfg(test)]
mod tests;
