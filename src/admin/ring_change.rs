//! Follows a ring change to its end, or cancels it.

use std::time::Duration;

use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_core::wire::client::{RingAnswer, RingRequest};
use starling_core::wire::ring::RingWait;

use crate::error::{Result, failed};
use crate::operator::{Operator, REPEAT_EVERY, ask_leader, is_refusal};
use crate::survey::Survey;

/// How long the change must wait for the same thing before the reason is shown. For a shorter wait, the
/// message would be out of date before anyone read it.
const WAIT_SHOWN_AFTER: Duration = Duration::from_secs(3);

/// How long to keep trying without a reply from a leader that reaches a majority.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The state of a ring change that has not finished.
#[derive(Debug)]
pub struct Progress<'a> {
    pub answer: &'a RingAnswer,
    /// The reason for a wait that has lasted.
    pub wait: Option<&'a RingWait>,
}

impl Operator {
    /// Repeats the edits until the ring has them. `latest` is set to each newer version.
    pub(crate) async fn follow(
        &mut self,
        survey: &Survey,
        edits: Vec<RingEdit>,
        latest: &mut VersionedRing,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<()> {
        let request = RingRequest { edits, since: latest.version(), cancel: None };
        let leaving = Vec::from_iter(request.edits.iter().filter_map(RingEdit::leaving));
        let (mut heard_at, mut waits_for, mut waiting_since) = (self.now(), None, self.now());
        loop {
            let problem = match ask_leader(&self.client, &mut self.leader, &request).await {
                Ok(answer) if answer.ring.version() < latest.version() => {
                    self.leader = None;
                    Some(failed("only nodes with an outdated ring reply"))
                }
                Ok(answer) => {
                    *latest = answer.ring.clone();
                    if *latest.stage() == RingStage::Stable
                        && leaving.iter().all(|node| !latest.handing_over().contains(node))
                        && survey.next(latest, &request.edits).is_ok_and(|next| next.is_none())
                    {
                        return Ok(());
                    }
                    if latest.was_called_off_since(request.since) && !is_irrevocable(&request.edits, latest) {
                        return Err(failed(cancelled_text(survey, latest)));
                    }
                    if waits_for != answer.waits_for {
                        (waits_for, waiting_since) = (answer.waits_for.clone(), self.now());
                    }
                    let wait =
                        waits_for.as_ref().filter(|_| self.now().since(waiting_since) > WAIT_SHOWN_AFTER);
                    report(Progress { answer: &answer, wait });
                    let has_quorum = self.leader_has_quorum(latest, &request.edits).await;
                    (!has_quorum).then(|| failed("too few members can be reached"))
                }
                Err(problem) if is_refusal(&problem) => return Err(survey.with_names(problem)),
                Err(problem) => Some(problem),
            };
            match problem {
                None => heard_at = self.now(),
                Some(problem) if self.now().since(heard_at) > SILENCE_MAX => {
                    return Err(failed(format!(
                        "{problem}. The ring change may still be in progress: check `starling status`"
                    )));
                }
                Some(_) => {}
            }
            self.sleep(REPEAT_EVERY).await;
        }
    }

    /// A removed peer may take itself for the leader for ever.
    async fn leader_has_quorum(&self, ring: &VersionedRing, edits: &[RingEdit]) -> bool {
        let given_up = edits.iter().filter_map(RingEdit::given_up).chain(ring.given_up().iter().copied());
        let (voters, needed) = ring.voters(&Vec::from_iter(given_up));
        self.topology_of_leader().await.is_ok_and(|topology| {
            topology
                .members
                .iter()
                .filter(|member| member.reachable && voters.contains(&member.entry.id))
                .count()
                >= needed
        })
    }

    /// Cancels the ring change in progress, and returns a later version. Its [lost members](VersionedRing::lost_members)
    /// have been shut out, so their removal goes on.
    pub async fn cancel(&mut self) -> Result<VersionedRing> {
        let (began, first) = (self.now(), self.ring().await?.ring);
        if *first.stage() == RingStage::Stable {
            return Err(failed("no ring change is in progress"));
        }
        let mut ring = first.clone();
        while !ring.was_called_off_since(first.version()) {
            // Without a cancellation, a later version belongs to the same change only if it is the joint stage.
            if ring != first && first.enter_joint().as_ref() != Some(&ring) {
                return Err(failed(
                    "the ring change ended before it could be cancelled: see `starling ring`",
                ));
            } else if self.now().since(began) > SILENCE_MAX {
                return Err(failed(
                    "timed out cancelling the ring change: a majority of the members must be up",
                ));
            }
            let request = RingRequest { cancel: Some(ring.version()), ..RingRequest::QUESTION };
            match ask_leader(&self.client, &mut self.leader, &request).await {
                Ok(answer) if answer.ring.version() > ring.version() => ring = answer.ring,
                Err(problem) if is_refusal(&problem) => return Err(problem),
                _ => self.sleep(REPEAT_EVERY / 4).await,
            }
        }
        Ok(ring)
    }
}

/// Whether the leader will complete the edits by itself, even after a cancellation.
fn is_irrevocable(edits: &[RingEdit], ring: &VersionedRing) -> bool {
    edits.iter().all(|edit| match edit {
        RingEdit::Remove { node, is_lost } => {
            ring.is_dispensable(*node) || (!is_lost && ring.is_retired(*node))
        }
        RingEdit::GiveUp { node } => ring.is_dispensable(*node),
        RingEdit::ShutOut(key) => ring.shut_out_keys().contains(key),
        _ => false,
    })
}

fn cancelled_text(survey: &Survey, ring: &VersionedRing) -> String {
    match survey.names().all(&Vec::from_iter(ring.lost_members())).join(", ") {
        lost if lost.is_empty() => "the ring change was cancelled; the ring is unchanged".to_owned(),
        lost => format!("the ring change was cancelled, but the removal of {lost} goes on"),
    }
}
