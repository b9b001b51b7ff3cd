//! Connects to a cluster that may still be starting.

use std::time::{Duration, Instant};

use super::session::Session;
use crate::args::connection::ConnectionArgs;
use crate::failure::Failure;

pub(crate) struct ClusterWait {
    started: Instant,
    limit: Option<Duration>,
    reported: String,
}

impl ClusterWait {
    /// The time to leave between attempts.
    pub(crate) const PAUSE: Duration = Duration::from_millis(500);

    pub(crate) fn new(limit: Option<Duration>) -> ClusterWait {
        ClusterWait { started: Instant::now(), limit, reported: String::new() }
    }

    /// Waits until the cluster has formed, and prints why it has not.
    pub(crate) fn connect(mut self, connection: &ConnectionArgs) -> Result<Session, Failure> {
        loop {
            match self.try_connect(connection, |reason| eprintln!("waiting for the cluster: {reason}"))? {
                Some(session) => return Ok(session),
                None => std::thread::sleep(ClusterWait::PAUSE),
            }
        }
    }

    /// Makes one attempt. Returns `None` if the caller should try again, and calls `report` if the reason is new.
    pub(crate) fn try_connect(
        &mut self,
        connection: &ConnectionArgs,
        report: impl FnOnce(&str),
    ) -> Result<Option<Session>, Failure> {
        let reason = match Session::try_connect(connection) {
            Ok(Ok(session)) if !session.client().owners("").is_empty() => return Ok(Some(session)),
            Ok(Ok(_)) => "the cluster has not formed yet".to_owned(),
            Ok(Err(error)) if error.is_revoked() => return Err(Failure::failed(error)),
            Ok(Err(error)) => error.to_string(),
            // A host name may not resolve until its node has started.
            Err(Failure::Failed(reason) | Failure::Usage(reason)) => reason,
            Err(failure) => return Err(failure),
        };
        // As on the terminal, a private key that was given in place of a file name must not be shown.
        if starling_transport::pem::holds_private_key(&reason)
            || self.limit.is_some_and(|limit| self.started.elapsed() >= limit)
        {
            return Err(Failure::Failed(format!("gave up waiting for the cluster: {reason}")));
        }
        if reason != self.reported {
            report(&reason);
            self.reported = reason;
        }
        Ok(None)
    }
}
