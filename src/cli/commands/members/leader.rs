//! Sends requests to the leader of ring changes, and follows their progress.

use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use indicatif::ProgressBar;
use starling_client::Client;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::entry::{Name, Phase};
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_core::wire::client::{Code, Health, MemberView, Problem, RingAnswer, RingRequest, Topology};
use starling_core::wire::ring::RingWait;

use super::address::resolve;
use super::change::Members;
use crate::args::connection::ConnectionArgs;
use crate::cluster::access::is_revoked;
use crate::cluster::ring_change::{ask, progress_text, wait_text};
use crate::cluster::status::ask_reachable;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::find_member;
use crate::requests::session::Session;

/// How often to resend the request. The ring-change leader forgets a request that is not repeated within a
/// few seconds.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// How long the change must wait for the same thing before the reason is shown. For a shorter wait, the
/// message would be out of date before anyone read it.
const WAIT_SHOWN_AFTER: Duration = Duration::from_secs(3);

/// How long the members may take to detect that the ring-change leader is down.
const DETECTION_MAX: Duration = Duration::from_secs(20);

/// How long a running member may take to answer the leader's first pings.
const FIRST_ACK_MAX: Duration = Duration::from_secs(1);

/// How long to keep trying without a reply from any ring-change leader.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Fetches the ring from the ring-change leader. Retries, because if the leader has just failed, it takes a
/// few seconds for another node to take over.
pub(super) fn ask_leader(client: &Client, leader: &mut Option<Name>) -> Result<RingAnswer, Failure> {
    let began = Instant::now();
    loop {
        match ask(client, leader, &RingRequest::QUESTION) {
            Ok(answer) => return Ok(answer),
            Err(problem) if began.elapsed() > DETECTION_MAX || is_refusal(&problem) => {
                return Err(Failure::failed(problem));
            }
            Err(_) => std::thread::sleep(REPEAT_EVERY),
        }
    }
}

/// Fetches the leader's view of the members, since the leader decides. Right after a start, members that are alive
/// have not acked its pings yet. Waits for that, so that the command does not mistake them for lost.
pub(super) fn leader_topology(client: &Client, leader: Option<&Name>) -> Result<Topology, Failure> {
    let began = Instant::now();
    loop {
        let topology = match leader {
            Some(leader) => block_on(client.topology_of(leader)),
            None => block_on(client.topology()),
        };
        let topology = topology.map_err(Failure::failed)?;
        let is_undecided = |member: &MemberView| member.health == Health::Alive && !member.reachable;
        if !topology.members.iter().any(is_undecided) || began.elapsed() > FIRST_ACK_MAX {
            return Ok(topology);
        }
        std::thread::sleep(FIRST_ACK_MAX / 20);
    }
}

/// Whether the error is permanent, so that retrying is pointless.
fn is_refusal(problem: &Problem) -> bool {
    matches!(problem.code, Code::BadRequest | Code::Forbidden) || is_revoked(&problem.message)
}

/// Waits for any of these nodes that is in the middle of joining by itself.
pub(super) fn await_joins(connection: &ConnectionArgs, nodes: &[String]) -> CommandResult {
    let (session, mut leader) = (Session::connect(&connection.for_administration())?, connection.via.clone());
    let (client, mut last_text) = (session.client(), String::new());
    let nodes = nodes.iter().map(|node| resolve(&client.members(), node));
    let nodes: Vec<String> = nodes.collect::<Result<_, _>>().map_err(Failure::Failed)?;
    let progress = output::spinner("");
    loop {
        let (answer, members) = (ask_leader(client, &mut leader)?, client.members());
        let is_joining = |member: &&MemberView| answer.ring.joining().any(|node| node == member.entry.id);
        let joining = nodes.iter().find(|new| find_member(members.iter().filter(is_joining), new).is_some());
        // A change that also removes a member is an operator's, and `change` reports it.
        let Some(name) = joining.filter(|_| answer.ring.leaving().next().is_none()) else {
            progress.finish_and_clear();
            return Ok(());
        };
        let statuses = ask_reachable(client);
        let reason = wait_text(client, &statuses, None).unwrap_or_else(|| progress_text(&statuses, &answer));
        show(&progress, &mut last_text, format!("waiting for {name} to finish joining: {reason}"));
        std::thread::sleep(REPEAT_EVERY);
    }
}

/// Updates the spinner, or prints the text if it has changed and there is no terminal.
fn show(progress: &ProgressBar, last_text: &mut String, text: String) {
    if progress.is_hidden() && text != *last_text {
        eprintln!("{text}");
    }
    progress.set_message(output::escape::controls(&text).into_owned());
    *last_text = text;
}

/// Resends the request and shows progress until the change has finished.
pub(super) fn follow(
    client: &Client,
    mut leader: Option<Name>,
    topology: &Topology,
    request: RingRequest,
) -> CommandResult {
    let began = Instant::now();
    let progress = output::spinner("starting the ring change");
    let (mut answered_at, mut last_text) = (began, String::new());
    let (mut waits_for, mut waiting_since) = (None, began);
    loop {
        let asked = leader.clone();
        match ask(client, &mut leader, &request) {
            Ok(answer) => {
                answered_at = Instant::now();
                let members = Members {
                    topology,
                    ring: &answer.ring,
                    initial_members: &answer.initial_members,
                    can_evict: false,
                };
                let leaving = request.edits.iter().filter_map(RingEdit::leaving);
                let has_handed_over = leaving.clone().all(|node| !answer.ring.handing_over().contains(&node));
                if *answer.ring.stage() == RingStage::Stable
                    && has_handed_over
                    && members.next(&request.edits).is_ok_and(|next| next.is_none())
                {
                    progress.finish_and_clear();
                    let seconds = began.elapsed().as_secs_f64();
                    output::line(&format!("done after {seconds:.1} s: {}", summary(&answer.ring)));
                    return Ok(());
                }
                if answer.ring.was_called_off_since(request.since) {
                    progress.finish_and_clear();
                    return Err(Failure::failed("the ring change was cancelled; the ring is unchanged"));
                }
                let statuses = ask_reachable(client);
                let mut text = progress_text(&statuses, &answer);
                if waits_for != answer.waits_for {
                    (waits_for, waiting_since) = (answer.waits_for.clone(), Instant::now());
                }
                let wait = waits_for.as_ref().filter(|_| waiting_since.elapsed() > WAIT_SHOWN_AFTER);
                if let Some(reason) = wait_text(client, &statuses, wait) {
                    text = format!("{text}; {reason}");
                }
                if matches!(wait, Some(RingWait::Unreachable(node)) if leaving.clone().any(|other| other == *node))
                {
                    text += ": start it, or run `starling members remove` if it is lost for good";
                }
                show(&progress, &mut last_text, text);
            }
            // The leader has left since the last answer.
            Err(_)
                if asked.is_some_and(|asked| {
                    client
                        .members()
                        .iter()
                        .all(|member| member.entry.name != asked || member.entry.phase >= Phase::RETIRED)
                }) => {}
            Err(problem) if is_refusal(&problem) => {
                progress.finish_and_clear();
                return Err(Failure::failed(problem));
            }
            Err(problem) if answered_at.elapsed() > SILENCE_MAX => {
                progress.finish_and_clear();
                return Err(Failure::Failed(format!(
                    "{problem}. The ring change may still be in progress: check `starling status`"
                )));
            }
            Err(_) => {}
        }
        std::thread::sleep(REPEAT_EVERY);
    }
}

fn summary(ring: &VersionedRing) -> String {
    let (members, version) = (ring.members().as_slice().len(), ring.version().0);
    let plural = if members == 1 { "" } else { "s" };
    let replicas = match ring.stated_replicas().map(Replicas::get) {
        None => String::new(),
        Some(1) => " and 1 replica per key".to_owned(),
        Some(count) => format!(" and {count} replicas per key"),
    };
    format!("the ring has {members} member{plural}{replicas} (version {version})")
}

pub(super) fn cancel(connection: &ConnectionArgs) -> CommandResult {
    let session = Session::connect(&connection.for_administration())?;
    let mut leader = connection.via.clone();
    let began = Instant::now();
    let mut request = RingRequest::QUESTION;
    loop {
        let answer = match request.cancel {
            None => ask_leader(session.client(), &mut leader)?,
            Some(_) => ask(session.client(), &mut leader, &request).map_err(Failure::failed)?,
        };
        let is_changing = *answer.ring.stage() != RingStage::Stable;
        match request.cancel {
            None if !is_changing => {
                return Err(Failure::failed("no ring change is in progress"));
            }
            Some(_) if !is_changing => {
                output::line(&summary(&answer.ring));
                return Ok(());
            }
            _ if began.elapsed() > SILENCE_MAX => {
                return Err(Failure::failed(
                    "timed out cancelling the ring change: a majority of the members must be up",
                ));
            }
            _ => request.cancel = Some(answer.ring.version()),
        }
        std::thread::sleep(REPEAT_EVERY / 4);
    }
}
