//! Decides whether a node coordinates a request on one key, forwards it, or refuses it.

use starling_core::ring::slot::Slot;
use starling_core::wire::client::{Answer, Code, KeyRequest, Problem};

use super::forward::should_forward;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::request::{failure_of, refusal_of};
use crate::replication::state::increments::forgotten;
use crate::replication::time;
use crate::slots::table::SlotStatus;

/// The next step for a request.
#[derive(Debug)]
pub(crate) enum Dispatch {
    Coordinate,
    Forward,
    Refuse(Box<Answer>),
}

/// This node's relation to the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Replica,
    /// A replica that would rather have another one coordinate this write; see [`should_forward`].
    Reluctant,
    /// A replica that has not copied the slot yet, or has lost it.
    Closed,
    NotReplica,
}

/// The kinds of request that are treated differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ordinary,
    Explain,
    RetriedIncrement,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Coordinate,
    Forward,
    NotReady,
    RingChanged,
    Forgotten,
}

/// A request that another node has forwarded is never forwarded again.
fn decide(role: Role, kind: Kind, may_forward: bool) -> Decision {
    planted!(ForwardedAgain if role != Role::Closed => let may_forward = true);
    match (role, kind, may_forward) {
        (Role::Closed, Kind::Explain, false) => Decision::Coordinate,
        (Role::Closed, _, false) => Decision::NotReady,
        // Forwarding it might send it to a different replica than the first attempt.
        (Role::Closed | Role::NotReplica, Kind::RetriedIncrement, _) => Decision::Forgotten,
        (Role::Replica, ..) | (Role::Reluctant, _, false) => Decision::Coordinate,
        (_, _, true) => Decision::Forward,
        (Role::NotReplica, _, false) => Decision::RingChanged,
    }
}

fn role(request: &KeyRequest, env: &ReplicationEnv<'_>) -> Role {
    let (key, slots) = (request.key(), &env.node.slots);
    match request {
        _ if !slots.of_key(key).is_replica(env.node.id) => Role::NotReplica,
        _ if slots.status_of(key) == SlotStatus::Closed => Role::Closed,
        // A new replica must not coordinate writes until it has copied the slot. If it did, its records would
        // appear to predate the slot's last GC round, and the other replicas would refuse them.
        KeyRequest::Write(_) if slots.gained.contains(Slot::of_key(key)) => Role::Closed,
        KeyRequest::Write(write) if should_forward(write, env) => Role::Reluctant,
        _ => Role::Replica,
    }
}

pub(crate) fn dispatch(request: &KeyRequest, origin: Origin, env: &ReplicationEnv<'_>) -> Dispatch {
    let kind = match request {
        KeyRequest::Explain { .. } => Kind::Explain,
        _ if request.increment().is_some_and(|write| write.attempt > 1) => Kind::RetriedIncrement,
        _ => Kind::Ordinary,
    };
    let is_from_client = matches!(origin, Origin::Client { .. });
    let refuse = |problem| Dispatch::Refuse(Box::new(refusal_of(request, problem)));
    let may_forward = is_from_client || matches!(origin, Origin::Settler(_));
    match (decide(role(request, env), kind, may_forward), request) {
        (Decision::Coordinate, KeyRequest::Write(write)) if is_from_client => {
            time::check_unforwarded(write, &env.node).map_or_else(refuse, |()| Dispatch::Coordinate)
        }
        (Decision::Coordinate, _) => Dispatch::Coordinate,
        (Decision::Forward, _) => Dispatch::Forward,
        (Decision::NotReady, _) => refuse(Problem::new(
            Code::NotReady,
            "the node has not copied the key's slot yet, or has lost it; try another replica",
        )),
        (Decision::RingChanged, _) => refuse(Problem::new(
            Code::RingChanged,
            "the request was forwarded to a node that is not a replica of the key, because the ring has \
             changed; try again",
        )),
        (Decision::Forgotten, _) => {
            let (outcome, problem) = forgotten();
            Dispatch::Refuse(Box::new(failure_of(request, outcome, problem)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Coordinate, Forgotten, Forward, NotReady, RingChanged};
    use super::*;

    fn decisions(kind: Kind, is_from_client: bool) -> [Decision; 4] {
        [Role::Replica, Role::Reluctant, Role::Closed, Role::NotReplica]
            .map(|role| decide(role, kind, is_from_client))
    }

    #[test]
    fn only_requests_from_clients_are_forwarded() {
        assert_eq!(decisions(Kind::Ordinary, true), [Coordinate, Forward, Forward, Forward]);
        assert_eq!(decisions(Kind::Ordinary, false), [Coordinate, Coordinate, NotReady, RingChanged]);
    }

    #[test]
    fn closed_replica_still_explains_a_key() {
        assert_eq!(decisions(Kind::Explain, false), [Coordinate, Coordinate, Coordinate, RingChanged]);
    }

    #[test]
    fn retried_increment_is_unknown_on_a_node_that_cannot_coordinate_it() {
        assert_eq!(decisions(Kind::RetriedIncrement, true)[2..], [Forgotten, Forgotten]);
        assert_eq!(decisions(Kind::RetriedIncrement, false)[2..], [NotReady, Forgotten]);
    }
}
