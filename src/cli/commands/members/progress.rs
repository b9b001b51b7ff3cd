//! Shows the progress and the result of a ring change.

use std::time::Duration;

use futures_lite::future::block_on;
use indicatif::ProgressBar;
use starling_admin::{Done, Operator, Plan, Progress};
use starling_client::Client;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::VersionedRing;
use starling_core::wire::client::MemberView;
use starling_core::wire::ring::RingWait;

use super::address::resolve;
use crate::cluster::access::warn_of_unconfirmed;
use crate::cluster::ring_change::{progress_text, wait_text};
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::find_member;

/// A spinner, or without a terminal, a line for each change of its text. It disappears when it is dropped.
pub(super) struct Spinner {
    bar: ProgressBar,
    text: String,
}

impl Spinner {
    pub(super) fn new(text: &'static str) -> Spinner {
        Spinner { bar: output::spinner(text), text: String::new() }
    }

    pub(super) fn show_progress(
        &mut self,
        client: &Client,
        plan: &Plan,
        Progress { answer, wait }: Progress<'_>,
    ) {
        let statuses = ask_reachable(client);
        let mut text = progress_text(&statuses, answer);
        if let Some(reason) = wait_text(client, &statuses, wait) {
            text = format!("{text}; {reason}");
        }
        if matches!(wait, Some(RingWait::Unreachable(node)) if plan.leaving().any(|other| other == *node)) {
            text += ": start it, or run `starling members remove` if it is lost for good";
        }
        self.show(text);
    }

    fn show(&mut self, text: String) {
        if self.bar.is_hidden() && text != self.text {
            eprintln!("{text}");
        }
        self.bar.set_message(output::escape::controls(&text).into_owned());
        self.text = text;
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Waits for any of these nodes that is in the middle of joining by itself.
pub(super) fn await_joins(operator: &mut Operator, nodes: &[String]) -> CommandResult {
    let (client, mut spinner) = (&operator.client.clone(), Spinner::new(""));
    let nodes = nodes.iter().map(|node| resolve(&client.members(), node));
    let nodes: Vec<String> = nodes.collect::<Result<_, _>>().map_err(Failure::Failed)?;
    loop {
        let (answer, members) = (block_on(operator.ring()).map_err(Failure::failed)?, client.members());
        let is_joining = |member: &&MemberView| answer.ring.joining().any(|node| node == member.entry.id);
        let joining = nodes.iter().find(|new| find_member(members.iter().filter(is_joining), new).is_some());
        // A change that also removes a member is an operator's, and the plan reports it.
        let Some(name) = joining.filter(|_| answer.ring.leaving().next().is_none()) else { return Ok(()) };
        let statuses = ask_reachable(client);
        let reason = wait_text(client, &statuses, None).unwrap_or_else(|| progress_text(&statuses, &answer));
        spinner.show(format!("waiting for {name} to finish joining: {reason}"));
        std::thread::sleep(Duration::from_secs(1));
    }
}

pub(super) fn show_result(plan: &Plan, done: &Done, took: Duration) {
    match &done.ring {
        Some(_) if plan.next.is_none() => {}
        Some(ring) => output::line(&format!("done after {:.1} s: {}", took.as_secs_f64(), summary(ring))),
        None => output::line(
            "this machine no longer has access; run `starling status` on another peer to see when the removal is complete",
        ),
    }
    warn_of_unconfirmed(done.unconfirmed.iter().map(String::as_str));
    if let Some(issued) = &done.newly_issued {
        eprintln!(
            "warning: {issued} was issued during the change, and is still valid; see `starling access revoke`"
        );
    }
    if let Some(eviction) = &plan.eviction {
        eprintln!(
            "{} can no longer read or write. But a former peer keeps its copy of the data, and the key of the CA, with \
             which it can pose as a peer to clients. `starling access rotate-ca` ends that; clients then need the new ca.pem",
            eviction.names.join(", ")
        );
    }
}

pub(super) fn summary(ring: &VersionedRing) -> String {
    let (members, version) = (ring.members().as_slice().len(), ring.version().0);
    let plural = if members == 1 { "" } else { "s" };
    let replicas = match ring.stated_replicas().map(Replicas::get) {
        None => String::new(),
        Some(1) => " and 1 replica per key".to_owned(),
        Some(count) => format!(" and {count} replicas per key"),
    };
    format!("the ring has {members} member{plural}{replicas} (version {version})")
}
