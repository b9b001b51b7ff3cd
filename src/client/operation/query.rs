//! Requests that leave the stored data unchanged.

use starling_core::wire::client::{Answer, NodeRequest, Request, Topology};

use super::outcome::AttemptOutcome;
use super::{Interpretation, Operation};

pub(crate) struct Query<F> {
    pub(crate) request: Request,
    /// Returns the result in a response, or `None` if the response has the wrong type.
    pub(crate) extract: F,
}

pub(crate) const TOPOLOGY: Query<fn(Answer) -> Option<Topology>> = Query {
    request: Request::Node(NodeRequest::Topology),
    extract: |answer| if let Answer::Topology(topology) = answer { Some(topology) } else { None },
};

impl<T, F: Fn(Answer) -> Option<T>> Operation for Query<F> {
    type Output = T;

    fn request(&self, _attempt: u32) -> Request {
        self.request.clone()
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<T> {
        match answer {
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            answer => (self.extract)(answer).map_or_else(Interpretation::wrong_kind, Interpretation::Success),
        }
    }
}
