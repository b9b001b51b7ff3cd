//! Puts a client's question to a node that the client cannot reach, over the link between the two nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::channel::{Sender, bounded};
use starling_core::id::NodeId;
use starling_core::wire::client::{Answer, Code, Problem};
use starling_core::wire::link::{Authentication, LinkMessage, Question, Relay};
use starling_transport::link::LinkSender;
use starling_transport::runtime::within;

use super::access::Access;
use super::driver::Driver;
use super::open_links::send;

const TIMEOUT: Duration = Duration::from_secs(5);
const PENDING_MAX: usize = 1_024;

/// The questions that wait for their answers, by node and id.
#[derive(Default)]
pub(crate) struct Relays(Mutex<BTreeMap<(NodeId, u64), Sender<Answer>>>);

impl Relays {
    pub(crate) fn on_answer(&self, from: NodeId, id: u64, answer: Answer) {
        if let Some(waiting) = self.lock().remove(&(from, id)) {
            let _ = waiting.try_send(answer);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NodeId, u64), Sender<Answer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends the question. The future does not keep the driver alive.
pub(crate) fn ask(driver: &Driver, Relay { to, question }: Relay) -> impl Future<Output = Answer> + use<> {
    let (relays, id, (answer, answered)) =
        (Arc::clone(driver.peers().relays()), fastrand::u64(..), bounded(1));
    let link = driver.peers().link_to(to).filter(|_| relays.lock().len() < PENDING_MAX);
    relays.lock().insert((to, id), answer);
    let is_sent = link.is_some_and(|link| send(&link, LinkMessage::Ask { id, question }));
    async move {
        let answer = if is_sent { within(TIMEOUT, answered.recv()).await.and_then(Result::ok) } else { None };
        relays.lock().remove(&(to, id));
        answer.unwrap_or_else(|| {
            Answer::Refused(Problem::new(Code::Unavailable, "the node does not respond to its peer"))
        })
    }
}

/// Answers the question of another node's client. That node has checked the client's role.
///
/// A node that is neither behind NAT nor an invited peer must be reachable where it says. If it passed for healthy at
/// a stale address, a rolling restart would go on, and the restarted nodes could not find it.
pub(crate) fn answer(driver: &Driver, link: &LinkSender, id: u64, question: Question) {
    let is_peer = matches!(Access::authentication(driver.access()), Authentication::List(_));
    let may_be_hidden = is_peer || driver.peers().observed().is_behind_nat();
    match question {
        _ if !may_be_hidden => {
            reply(link, id, Answer::Refused(Problem::new(Code::Unavailable, Relay::NOT_ADVERTISED)));
        }
        Question::Settings => reply(link, id, Answer::Settings(driver.settings())),
        question => driver.handle_relayed(link.clone(), id, question.into()),
    }
}

pub(crate) fn reply(link: &LinkSender, id: u64, answer: Answer) {
    send(link, LinkMessage::Answer { id, answer: Box::new(answer) });
}
