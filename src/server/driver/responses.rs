//! Sends the node's responses to clients, within the [reply budget](starling_protocol::reply_budget).

use std::sync::Weak;

use async_std::channel::Sender;
use starling_core::codec;
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, AnswerFrame, Code, Problem};
use starling_protocol::reply_budget::SMALL_REPLY_BYTES_MAX;
use starling_transport::link::{CloseCode, PushError};

use super::{Driver, DriverState, Released, Session};
use crate::activity::ClientRequestId;
use crate::{client_faults, relay};

/// Even small reads are refused while a connection has this many bytes of unsent responses. At twice this amount, the
/// send queue is full and the connection is closed.
const UNSENT_BYTES_MAX: usize = 32 << 20;

pub(super) const OVER_BUDGET: &str =
    "too many large values are being read from this node at once; send fewer reads";

/// The typical size of a key's result in a direct read, without its value.
const BYTES_BESIDE_A_VALUE: usize = 192;

/// A reply's part of the budget. It is dropped inside QUIC, so it must not take the driver's lock.
struct Charge {
    session: SessionId,
    bytes: usize,
    released: Sender<Released>,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let _ = self.released.try_send((self.session, self.bytes));
    }
}

impl Driver {
    pub(super) fn respond(
        &self,
        state: &mut DriverState,
        (session, id): ClientRequestId,
        mut answer: Answer,
        now: Moment,
    ) {
        match &mut answer {
            Answer::Status(status) => self.complete_status(status, state),
            Answer::Topology(topology) => self.drop_evicted(&mut topology.members),
            _ => {}
        }
        let fits =
            state.reply_budget.on_reply(session, id) || answer.largest_value_bytes() <= SMALL_REPLY_BYTES_MAX;
        let Some(Session { link, meter, scope }) = state.sessions.get(&session) else {
            state.requests.end((session, id), &answer, None, now);
            if let Some(link) = state.relayed.remove(&session) {
                relay::reply(&link, id, answer);
            }
            return;
        };
        if let Answer::Explained(explanation) = &mut answer {
            explanation.hide_keys_unless(|key| scope.contains(key));
        }
        let only_reads =
            matches!(answer, Answer::Read(_) | Answer::Direct(_) | Answer::ConditionFailed { .. });
        if only_reads && (!fits || link.queued_bytes() >= UNSENT_BYTES_MAX) {
            answer = Answer::Refused(Problem::new(Code::Overloaded, OVER_BUDGET));
        }
        state.requests.end((session, id), &answer, Some(meter), now);
        let (bytes, frame) = (answer.value_bytes(), AnswerFrame { id, answer });
        if let Some(fault) = state.faulty_replies.remove(&(session, id)) {
            return client_faults::reply(fault, link, frame);
        }
        let encode = |out: &mut Vec<u8>| {
            let before = out.len();
            // A buffer that grows with each value of a vector would be copied several times.
            if let Answer::Direct(Some(reply)) = &frame.answer {
                out.reserve(bytes + reply.keys.len() * BYTES_BESIDE_A_VALUE);
            }
            codec::encode_into(&frame, out);
            meter.count_sent(out.len() - before);
        };
        let pushed = if bytes > SMALL_REPLY_BYTES_MAX {
            state.reply_budget.charge(session, bytes);
            link.push_guarded(encode, Charge { session, bytes, released: self.released.0.clone() })
        } else {
            link.push(encode)
        };
        match pushed {
            Ok(()) => {}
            Err(error @ PushError::TooLong { .. }) => {
                let answer = Answer::Refused(Problem::new(Code::RecordTooLarge, error.to_string()));
                let _ = link.push(|out| codec::encode_into(&AnswerFrame { id, answer }, out));
            }
            Err(PushError::Full | PushError::Closed) => {
                // The client is not reading its responses. Closing its connection affects no other client.
                link.close(CloseCode::BUSY, "the client is not reading its responses");
                state.sessions.remove(&session);
            }
        }
    }

    /// Starts waiting reads whenever clients acknowledge large replies.
    pub(crate) async fn run_reply_budget(driver: Weak<Driver>) {
        let Some(released) = driver.upgrade().map(|driver| driver.released.1.clone()) else { return };
        while let Ok((session, bytes)) = released.recv().await
            && let Some(driver) = driver.upgrade()
        {
            driver.lock().reply_budget.on_acknowledged(session, bytes, driver.clock.now().monotonic);
            if released.is_empty() {
                driver.handle([]);
            }
        }
    }
}
