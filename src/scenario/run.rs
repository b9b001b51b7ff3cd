//! Runs the steps of a scenario on a target and checks their results.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use starling_check::invariants::{self, Violation};
use starling_core::time::Moment;
use starling_core::wire::client::Level;
use starling_text::counted;

use super::clients::Clients;
use super::expectation::StepResult;
use super::report_text;
use super::script::{Scenario, Step, StepAction, StepStart};
use super::snapshot::{Operation, OperationEnding};
use super::target::{ReplicaContent, ReplicaState, Reply, ScenarioTarget, TargetOperation, TargetRequest};

/// How long a key's replicas may take to converge after the last step.
const CONVERGENCE_MAX: Duration = Duration::from_secs(30);

/// How long a `then` step waits after the last response. This lets the replicas outside the quorum apply the
/// write, and lets read repair finish.
const SETTLING: Duration = Duration::from_millis(100);

/// The request number used after the last step. Other requests use their step's number, and no scenario has
/// this many steps.
const FINAL_REQUEST_NUMBER: usize = 999_999;

const FINAL_READ_DEADLINE: Duration = Duration::from_secs(5);

/// After each step, the report shows how the most recently used keys have changed, up to this many.
const WATCHED_KEYS_MAX: usize = 64;

/// The result of a scenario.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The report, line by line.
    pub lines: Vec<String>,
    /// The request of each step that has one, by step number.
    pub operations: BTreeMap<usize, Operation>,
    /// The error of the step that failed, if one did. No further steps ran.
    pub step_error: Option<String>,
    /// The number of expectations that were met.
    pub held: usize,
    /// Expectations that were not met, and steps that failed.
    pub failures: Vec<String>,
    /// The same failures by step number, except those of the final checks.
    pub failures_by_step: BTreeMap<usize, Vec<String>>,
    /// The violations that the checkers found.
    pub violations: Vec<Violation>,
    /// The trace of the nodes. Only the simulator records one.
    pub timeline: Vec<String>,
}

impl Outcome {
    /// Whether all expectations held and no invariant was violated.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.failures.is_empty() && self.violations.is_empty()
    }

    /// The result of a scenario that could not start.
    #[must_use]
    pub fn not_started(why: String) -> Outcome {
        Outcome { lines: vec![why.clone()], failures: vec![why], ..Outcome::default() }
    }

    fn fail(&mut self, step: usize, failure: String) {
        self.failures_by_step.entry(step).or_default().push(failure.clone());
        self.failures.push(failure);
    }
}

/// Runs a scenario on a fully formed, healthy cluster. Passes each line of the report to `write` as soon as
/// it is ready.
pub fn run_on(scenario: &Scenario, target: &mut dyn ScenarioTarget, write: &mut dyn FnMut(&str)) -> Outcome {
    let fits = if target.kind() == super::TargetKind::Lab { scenario.check_for_lab() } else { Ok(()) };
    let clients = match fits.and_then(|()| Clients::new(scenario, target)) {
        Ok(clients) => clients,
        Err(why) => {
            write(&why);
            return Outcome::not_started(why);
        }
    };
    let mut run = ScenarioRun {
        target,
        watched: clients.keys().keys().take(WATCHED_KEYS_MAX).cloned().collect(),
        clients,
        write,
        outcome: Outcome::default(),
        reports: VecDeque::new(),
        shown: BTreeMap::new(),
        open: 0,
    };
    run.write_header(scenario);
    for ((number, step), replicas) in scenario.steps.iter().enumerate().zip(scenario.replicas_by_step()) {
        if !run.step(number, step) {
            break;
        }
        run.clients.history.set_replica_count(Moment::default(), replicas);
    }
    run.finish(scenario.steps.len());
    run.outcome
}

struct ScenarioRun<'a> {
    target: &'a mut dyn ScenarioTarget,
    clients: Clients,
    write: &'a mut dyn FnMut(&str),
    outcome: Outcome,
    /// Steps that have not been reported yet, because they or an earlier step are waiting for a response.
    reports: VecDeque<StepReport>,
    /// The names of the keys whose changes are reported, most recently used last.
    watched: VecDeque<String>,
    /// The last reported replica contents of each key, by its name in the script.
    shown: BTreeMap<String, Vec<ReplicaState>>,
    /// The number of requests in flight.
    open: usize,
}

/// The lines of a step's report.
struct StepReport {
    number: usize,
    step: Step,
    began: Duration,
    is_open: bool,
    lines: Vec<String>,
    /// The replica contents after the step.
    contents: Vec<String>,
}

impl ScenarioRun<'_> {
    fn write_header(&mut self, scenario: &Scenario) {
        if !scenario.title.is_empty() {
            self.write_line(&format!("# {}", scenario.title));
        }
        let mut text =
            format!("{}, {}", counted(scenario.nodes, "node"), counted(scenario.replicas, "replica"));
        let zones = scenario.initial_zones();
        for zone in zones.names() {
            text += &format!("; zone {zone} has {}", zones.nodes_in(zone).join(", "));
        }
        for owned in &scenario.keys {
            text += &format!("; {} is owned by {}", owned.key, owned.replicas.join(", "));
        }
        self.write_line(&text);
    }

    /// Waits for a step's start time and starts it. Returns whether the scenario can continue.
    fn step(&mut self, number: usize, step: &Step) -> bool {
        match step.start {
            StepStart::At(at) => self.receive_replies(Some(at)),
            StepStart::Then => {
                self.receive_replies(None);
                let settled = self.target.now() + SETTLING;
                self.receive_replies(Some(settled));
            }
        }
        if let StepAction::Request(client_request) = &step.action
            && let Some(client) = &client_request.client
        {
            while self.clients.is_busy(client) && self.receive_reply(None) {}
        }
        self.report_disk_changes();
        self.target.before_step(number, self.clients.keys());
        for key_name in step.action.keys() {
            self.watched.retain(|other| other != key_name);
            self.watched.push_back(key_name.to_owned());
            self.watched.drain(..self.watched.len().saturating_sub(WATCHED_KEYS_MAX));
        }
        let began = self.target.now();
        let mut report = StepReport {
            number,
            step: step.clone(),
            began,
            is_open: false,
            lines: vec![report_text::step(step.start, began, &step.text)],
            contents: Vec::new(),
        };
        let done = match &step.action {
            StepAction::Request(client_request) => {
                report.is_open = true;
                let operation = Operation {
                    client: client_request.client_name().to_owned(),
                    via: client_request.via.clone(),
                    key: step.action.key().map(str::to_owned),
                    request: report_text::request(&client_request.operation),
                    started_us: began.as_micros() as u64,
                    ending: None,
                };
                self.outcome.operations.insert(number, operation);
                let mut request = self.clients.begin_request(number, client_request, began);
                if let (TargetOperation::Explain { key }, None) = (&request.operation, &request.via) {
                    let replicas = self.target.holders_of(key);
                    request.operation = TargetOperation::ReadReplicas { key: key.clone(), replicas };
                }
                self.open += 1;
                self.target.send(number, request);
                Ok(())
            }
            StepAction::Command(command) => self.target.command(command),
            StepAction::SimFault(sim_fault) => {
                let key = step.action.key().map(|key_name| self.clients.key(key_name)).unwrap_or_default();
                self.target.sim_fault(sim_fault, &key)
            }
        };
        if let Err(why) = &done {
            self.outcome.step_error = Some(why.clone());
            report.lines.push(report_text::detail("FAILED", why));
            self.outcome.fail(number, format!("line {}: {}: {why}", step.line, step.text));
        }
        self.reports.push_back(report);
        done.is_ok()
    }

    /// Receives replies until the given time or, without one, until no request is in flight.
    fn receive_replies(&mut self, until: Option<Duration>) {
        while until.is_some() || self.open > 0 {
            if !self.receive_reply(until) {
                return;
            }
        }
    }

    /// Waits for one reply, at most until the given time. Returns whether one arrived.
    fn receive_reply(&mut self, until: Option<Duration>) -> bool {
        if until.is_none() && self.open == 0 {
            return false;
        }
        let Some((number, reply)) = self.target.next_reply(until) else { return false };
        let result = self.clients.answered(number, &reply, self.target);
        self.open = self.open.saturating_sub(1);
        self.check_expectations(number, result, &reply);
        true
    }

    fn check_expectations(&mut self, number: usize, result: StepResult, reply: &Reply) {
        let kind = self.target.kind();
        let Some(report) = self.reports.iter_mut().find(|report| report.number == number) else { return };
        report.is_open = false;
        let result = &StepResult { took: reply.at.saturating_sub(report.began), ..result };
        let answer = report_text::answer(result);
        report.lines.push(report_text::detail("->", &answer));
        if let Some(operation) = self.outcome.operations.get_mut(&number) {
            operation.ending = Some(OperationEnding {
                at_us: reply.at.as_micros() as u64,
                verdict: result.verdict(),
                response: answer.clone(),
                context: self.clients.context(&report.step).unwrap_or_default(),
            });
        }
        for expectation in report.step.expectations.iter().filter(|expectation| expectation.is_for(kind)) {
            if expectation.holds(result) {
                self.outcome.held += 1;
                report.lines.push(report_text::detail("ok", &expectation.text));
            } else {
                report.lines.push(report_text::detail("FAILED", &expectation.text));
                let failure = format!("line {}: {}, but got: {answer}", expectation.line, expectation.text);
                self.outcome.fail(number, failure);
            }
        }
    }

    /// Adds any changed replica contents to the latest step's report, then writes the reports of the finished
    /// steps.
    fn report_disk_changes(&mut self) {
        let mut lines = Vec::new();
        for key_name in BTreeSet::from_iter(&self.watched) {
            let key = self.clients.key(key_name);
            let replicas = self.target.replicas_of(&key);
            let Some(contents) = self.target.contents(&key, &replicas) else { break };
            let nothing_yet = || vec![ReplicaContent::Nothing.into(); replicas.len()];
            let before = self.shown.entry(key_name.clone()).or_insert_with(nothing_yet);
            if *before == contents {
                continue;
            }
            before.clone_from(&contents);
            let show = |(replica, held): (&starling_core::id::NodeId, &ReplicaState)| {
                format!("{} {}", self.target.name(*replica), report_text::state(held))
            };
            let all: Vec<String> = replicas.iter().zip(&contents).map(show).collect();
            lines.push(report_text::detail(key_name, &all.join(" | ")));
        }
        if let Some(latest) = self.reports.back_mut() {
            latest.contents = lines;
        } else {
            lines.iter().for_each(|line| self.write_line(line));
        }
        while let Some(report) = self.reports.pop_front_if(|report| !report.is_open) {
            report.lines.iter().chain(&report.contents).for_each(|line| self.write_line(line));
        }
    }

    /// Removes all faults, reads every key from all replicas, compares their records, and runs the checkers.
    fn finish(&mut self, steps: usize) {
        self.receive_replies(None);
        let settled = self.target.now() + SETTLING;
        self.receive_replies(Some(settled));
        self.report_disk_changes();
        self.target.before_step(steps, self.clients.keys());
        self.write_line("the end   heal all faults, then read every key from all of its replicas");
        if let Err(why) = self.target.recover() {
            self.write_line(&report_text::detail("FAILED", &why));
            self.outcome.failures.push(format!("the cluster did not recover: {why}"));
        } else {
            for (key_name, key) in self.clients.keys().clone() {
                self.await_equal_replicas(&key_name, &key);
            }
        }
        self.outcome.violations.extend(invariants::check(&self.clients.history));
        for violation in self.outcome.violations.clone() {
            self.write_line(&format!("{violation}"));
        }
        if !self.outcome.violations.is_empty() {
            let known = self.clients.values().join(", ");
            self.write_line(&format!("where {known}"));
        }
        let (held, failed) = (self.outcome.held, self.outcome.failures.len());
        let failed = if failed == 0 { String::new() } else { format!(", {failed} FAILED") };
        let violations = match self.outcome.violations.len() {
            0 => "no invariant violations".to_owned(),
            count => format!("invariant VIOLATIONS: {count}"),
        };
        self.write_line(&format!("expectations: {held} met{failed}; {violations}"));
    }

    /// Reads a key from all replicas until they have converged.
    fn await_equal_replicas(&mut self, key_name: &str, key: &bytes::Bytes) {
        let deadline = self.target.now() + CONVERGENCE_MAX;
        loop {
            let now = self.target.now();
            let index = self.clients.begin_final_read(key, now);
            let read = TargetOperation::Read { key: key.clone(), r: Level::All, atomic: None };
            let Some(read) = self.request_and_wait(read) else { return };
            self.clients.end_final_read(index, &read);
            let Some(explained) = self.request_and_wait(TargetOperation::Explain { key: key.clone() }) else {
                return;
            };
            let is_equal = self.clients.record_replicas(key, &explained);
            let is_read = self
                .clients
                .history
                .final_reads
                .get(key)
                .is_some_and(|final_reads| final_reads.read == index);
            if is_equal && is_read {
                let final_reads = self.clients.history.final_reads.get(key);
                let record =
                    final_reads.and_then(|final_reads| final_reads.replicas.first()?.1.clone()).flatten();
                let held = super::clients::state_of(record.as_ref());
                return self.write_line(&report_text::detail(
                    key_name,
                    &format!("all replicas: {}", report_text::state(&held)),
                ));
            }
            if self.target.now() > deadline {
                // Record the missed deadline, so that the liveness or convergence checker reports the
                // failure.
                self.clients.set_deadline(index, deadline);
                return self.write_line(&report_text::detail(key_name, "the replicas did not converge"));
            }
        }
    }

    fn request_and_wait(&mut self, request: TargetOperation) -> Option<Reply> {
        self.target.send(
            FINAL_REQUEST_NUMBER,
            TargetRequest { via: None, deadline: FINAL_READ_DEADLINE, repeat: None, operation: request },
        );
        self.target.next_reply(None).map(|(_, reply)| reply)
    }

    fn write_line(&mut self, line: &str) {
        (self.write)(line);
        self.outcome.lines.push(line.to_owned());
    }
}

#[cfg(test)]
mod tests;
