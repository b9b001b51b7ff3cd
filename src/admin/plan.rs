//! Plans a ring change, and executes it together with its effect on the access list.

use starling_core::access::{AccessList, Grant, KeyId};
use starling_core::id::NodeId;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{LostMembers, RingStage, VersionedRing};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Health, MemberView};

use crate::error::{Result, failed};
use crate::eviction::{Eviction, Issued};
use crate::operator::{DETECTION_MAX, Operator, POLL_EVERY, is_revoked};
use crate::quorums;
use crate::ring_change::Progress;
use crate::survey::Survey;

/// A command that has passed its checks.
#[derive(Debug)]
pub struct Plan {
    pub survey: Survey,
    /// The version that starts the change; `None` if only keys are revoked.
    pub next: Option<VersionedRing>,
    pub eviction: Option<Eviction>,
    edits: Vec<RingEdit>,
}

/// The result of a plan.
#[derive(Debug, Default)]
pub struct Done {
    /// The ring after the change, unless the command has shut out its own machine before that.
    pub ring: Option<VersionedRing>,
    /// The peers that may still accept a revoked key.
    pub unconfirmed: Vec<String>,
    /// The credentials that a departing peer has issued since the plan, if the user has not chosen their fate.
    pub newly_issued: Option<String>,
}

impl Survey {
    /// Returns `None` if there is nothing to change.
    pub fn plan(self, edits: Vec<RingEdit>, issued: Issued) -> Result<Option<Plan>> {
        let eviction = Eviction::of(&self, &edits, issued);
        let gives_up = edits.iter().any(|edit| edit.given_up().is_some());
        // A change that depends on lost members can never finish, so `--data-lost` cancels and supersedes it.
        let lost = if matches!(self.access, AccessAnswer::List(_)) {
            LostMembers::StayLost
        } else {
            LostMembers::Return
        };
        let cancelled = self.ring.cancel(lost).filter(|_| gives_up);
        if *self.ring.stage() != RingStage::Stable && cancelled.is_none() {
            return Err(failed(
                "another ring change is in progress: see `starling status`, or cancel it with `starling members \
                 cancel`",
            ));
        }
        let next = self.next(cancelled.as_ref().unwrap_or(&self.ring), &edits)?;
        if next.is_none() && eviction.is_none() {
            return Ok(None);
        }
        // Shutting out a peer that is outside the ring needs a majority too, unless it is forced.
        if let Some(next) = next.as_ref().or((!gives_up).then_some(&self.ring)) {
            quorums::check(&self, next)?;
        }
        Ok(Some(Plan { survey: self, next, eviction, edits }))
    }
}

impl Plan {
    /// The members that are removed without a majority (`--data-lost`).
    #[must_use]
    pub fn given_up(&self) -> Vec<NodeId> {
        self.edits.iter().filter_map(RingEdit::given_up).collect()
    }

    /// The members that leave.
    pub fn leaving(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.edits.iter().filter_map(RingEdit::leaving)
    }
}

impl Operator {
    /// Returns once the plan has taken effect. `report` is called about once a second meanwhile.
    pub async fn execute(&mut self, plan: &Plan, report: &mut dyn FnMut(Progress<'_>)) -> Result<Done> {
        let mut ring = plan.survey.ring.clone();
        let Some(eviction) = &plan.eviction else {
            self.follow(&plan.survey, plan.edits.clone(), &mut ring, report).await?;
            return Ok(Done { ring: Some(ring), ..Done::default() });
        };
        eviction.check()?;
        let (others, given_up) = (eviction.others(&eviction.list, &ring), plan.given_up());
        if plan.next.is_some() && self.is_own(others.iter().map(|grant| grant.id)) {
            return Err(failed(LOSES_ACCESS));
        }
        let edits = if given_up.is_empty() {
            [self.start_revoking(&others).await?, plan.edits.clone()].concat()
        } else {
            self.force_out(eviction, &others, &given_up).await?;
            plan.edits.clone()
        };
        match self.evict(plan, eviction, edits, &mut ring, report).await {
            Err(problem) if is_revoked(&problem) => self.after_own_revocation(plan, eviction, &others, &ring),
            result => result,
        }
    }

    async fn evict(
        &mut self,
        plan: &Plan,
        eviction: &Eviction,
        edits: Vec<RingEdit>,
        ring: &mut VersionedRing,
        report: &mut dyn FnMut(Progress<'_>),
    ) -> Result<Done> {
        self.follow(&plan.survey, edits, ring, report).await?;

        // A departing peer may have issued more since the plan, also a key in its own name.
        let has_run = |list: &AccessList, key: &KeyId| list.nodes_of(*key).next().is_some();
        let have_ended = |list: &AccessList| !eviction.valid_keys(list).iter().any(|key| has_run(list, key));
        let list = self.await_list(DETECTION_MAX, have_ended).await?;
        let late = self.start_revoking(&eviction.others(&list, ring)).await?;
        if !late.is_empty() {
            self.follow(&plan.survey, late, ring, report).await?;
        }
        let list = self.await_shut_out(ring, |list| eviction.valid_keys(list).is_empty()).await?;
        Ok(Done {
            ring: Some(ring.clone()),
            unconfirmed: list.unconfirmed().into_iter().map(str::to_owned).collect(),
            newly_issued: eviction.issued_text(&list, ring).filter(|_| eviction.choice != Issued::Keep),
        })
    }

    /// The leader gives up only members that it cannot reach, so they are shut out first, without a majority.
    async fn force_out(&mut self, eviction: &Eviction, others: &[&Grant], given_up: &[NodeId]) -> Result<()> {
        let ids = eviction.valid_keys(&eviction.list).into_iter().chain(others.iter().map(|grant| grant.id));
        let ids = Vec::from_iter(ids);
        if self.is_own(ids.iter().copied()) {
            return Err(failed(LOSES_ACCESS));
        }
        self.list_after(AccessRequest::Revoke { ids, is_forced: true }).await?;
        // The leader may be one of them.
        let Some(own) = self.own_name().cloned() else { return Ok(()) };
        let is_up = |member: &MemberView| {
            given_up.contains(&member.entry.id)
                && (member.reachable || !matches!(member.health, Health::Down | Health::Stopped))
        };
        let began = self.now();
        while self.client.topology_of(&own).await.is_ok_and(|topology| topology.members.iter().any(is_up))
            && self.now().since(began) < DETECTION_MAX
        {
            self.sleep(POLL_EVERY).await;
        }
        self.leader = Some(own);
        Ok(())
    }

    fn is_own(&self, mut keys: impl Iterator<Item = KeyId>) -> bool {
        keys.any(|key| self.own.as_ref().is_some_and(|(_, own)| *own == key))
    }

    /// Nothing more can be asked, and another command may have been the cause. So this one has succeeded only if it has
    /// meant to end this machine's access, and has seen the ring begin everything else.
    fn after_own_revocation(
        &self,
        plan: &Plan,
        eviction: &Eviction,
        others: &[&Grant],
        ring: &VersionedRing,
    ) -> Result<Done> {
        starling_core::planted!(AnyRevocationIsSuccess => return Ok(Done::default()));
        let list = &eviction.list;
        let is_ending = |key: &KeyId| {
            self.is_own([*key].into_iter())
                || ring.shut_out_keys().contains(key)
                || list.nodes_of(*key).any(|node| ring.is_dispensable(node) || ring.is_retired(node))
        };
        let mut keys = eviction.valid_keys(list);
        keys.extend(others.iter().filter(|grant| grant.is_peer()).map(|grant| grant.id));
        let hands_over = |node: NodeId| {
            !plan.survey.ring.involves(node)
                || ring.leaving().any(|leaving| leaving == node) && !ring.is_dispensable(node)
                || ring.is_retired(node) && !ring.is_lost(node)
        };
        let has_begun = |edit: &RingEdit| match *edit {
            RingEdit::Remove { node, is_lost } => is_lost || hands_over(node),
            RingEdit::Replace { old, new, is_lost } => ring.concerns(new) && (is_lost || hands_over(old)),
            _ => true,
        };
        if self.is_own(keys.iter().copied()) && keys.iter().all(is_ending) && plan.edits.iter().all(has_begun)
        {
            return Ok(Done::default());
        }
        Err(failed(format!(
            "this machine's key has been revoked, so the command cannot go on, and the change for {} may not have \
             happened. Run \
             `starling access list` on another peer",
            eviction.names.join(", ")
        )))
    }
}

const LOSES_ACCESS: &str =
    "nothing was changed, because this machine would lose its access first: run this on a peer that stays";
