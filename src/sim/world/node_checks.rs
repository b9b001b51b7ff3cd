//! Checks on the nodes' queues and membership views.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::SessionId;
use starling_core::wire::client::Request;
use starling_protocol::input::Input;
use starling_protocol::output::Output;

use super::super::host;
use super::super::invariants::bounds;
use super::super::invariants::views_agree::{self, View};
use super::World;

/// How long after the final phase the views may differ.
const ONE_VIEW_MAX: Duration = Duration::from_secs(30);

/// How long hints may remain after healing: the longest retry interval plus the delivery time.
const HINTS_DRAIN_MAX: Duration = Duration::from_secs(60);

/// The session and id of a single-key client request.
pub(super) fn asked(input: &Input) -> Option<(SessionId, u64)> {
    match input {
        Input::Client {
            session,
            id,
            request: Request::Write(_) | Request::Read(_) | Request::Explain { .. },
            ..
        } => Some((*session, *id)),
        _ => None,
    }
}

impl World {
    /// Checks a node's queues after an input. `asked` is the input's client request, if any, with the number
    /// of requests that were in flight before it.
    pub(super) fn check_queues(
        &mut self,
        index: usize,
        asked: Option<((SessionId, u64), usize)>,
        outputs: &[Output],
    ) {
        let Some(process) = &self.hosts[index].process else { return };
        let caps = self.observer.caps(index);
        let admission = || {
            let ((wanted, number), before) = asked?;
            let is_it = |output: &Output| matches!(output, Output::Respond { session, id, .. } if (*session, *id) == (wanted, number));
            caps.check_admission(before, outputs.iter().any(is_it))
        };
        let refusal = || {
            outputs.iter().find_map(|output| match output {
                Output::Respond { answer, .. } => bounds::check_answer(answer),
                _ => None,
            })
        };
        let evidence =
            caps.check(process.node.resource_usage(), outputs.len()).or_else(admission).or_else(refusal);
        if let Some(evidence) = evidence {
            let evidence = format!("{}: {evidence}", host::name(index));
            self.violations.push(Violation::general(Invariant::Bounds, evidence));
        }
    }

    /// Waits for hints to be delivered after healing. The final checks verify that none remain.
    pub(super) fn await_hints(&mut self) {
        self.run_until(self.now + HINTS_DRAIN_MAX, |world| world.hints().all(|(_, count)| count == 0));
    }

    /// The number of hints on each node. A node that is still scanning its disk for hints counts as having
    /// one.
    pub(super) fn hints(&self) -> impl Iterator<Item = (String, u64)> + '_ {
        let nodes = self.hosts.iter().enumerate();
        nodes.filter_map(|(index, host)| {
            let hints = host.process.as_ref()?.node.hints();
            Some((host::name(index), (hints.len() as u64).max(u64::from(!hints.has_none()))))
        })
    }

    fn views(&self) -> Vec<View> {
        let hosts = self.hosts.iter().enumerate();
        hosts
            .filter_map(|(index, host)| Some(View::of(host::name(index), &host.process.as_ref()?.node)))
            .collect()
    }

    /// Checks that equal views give equal rings. Rings are large, so this runs only occasionally, and when a
    /// node starts serving.
    pub(super) fn compare_views(&mut self) {
        self.violations.extend(views_agree::check(&self.views()));
    }

    /// Checks that all views converge after healing.
    pub(super) fn check_views_converge(&mut self) {
        let deadline = self.now + ONE_VIEW_MAX;
        while let Some(violation) = views_agree::check_healed(&self.views()) {
            if !self.violations.is_empty() {
                return;
            }
            if self.now >= deadline {
                let evidence = format!("{ONE_VIEW_MAX:?} after the final phase, {}", violation.evidence);
                self.violations.push(Violation { evidence, ..violation });
                return;
            }
            self.run_until(self.now + Duration::from_secs(1), |_| false);
        }
        self.compare_views();
    }
}
