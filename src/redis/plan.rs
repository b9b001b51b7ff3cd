//! Turns commands into [steps](Step), and runs those of one command or `MULTI` as a whole.

use std::sync::Arc;

use bytes::Bytes;

use crate::Gateway;
use crate::commands::{Action, Command, Control, Kind, arguments};
use crate::error::{Error, Result};
use crate::executor::{self, Watched};
use crate::resp::Reply;
use crate::script::Invocation;
use crate::session::Session;
use crate::step::{ReplyBudget, Results, Step};

/// The remaining work of one command.
pub(crate) enum Work {
    /// The command uses no key, or is invalid.
    Done(Result<Reply>),
    Step(Arc<Step>),
}

impl Work {
    /// A command that uses no key runs immediately, so a `SELECT` affects the commands after it.
    pub(crate) fn of(session: &mut Session, command: &'static Command, arguments: Vec<Bytes>) -> Work {
        Work::try_of(session, command, arguments).unwrap_or_else(|error| Work::Done(Err(error)))
    }

    fn try_of(session: &mut Session, command: &'static Command, arguments: Vec<Bytes>) -> Result<Work> {
        if let Kind::EachKey { stride, .. } | Kind::Keys { stride, .. } = command.kind {
            arguments::groups(&arguments, stride, command.name).map(drop)?;
        }
        Ok(match command.kind {
            Kind::Key(_) | Kind::EachKey { .. } | Kind::Keys { .. } => {
                Work::Step(Step::command(session.database(), command, arguments))
            }
            Kind::Script(form) => {
                let invocation =
                    Invocation::parse(&session.application.scripts, form, &arguments, session.access()?)?;
                Work::Step(Step::script(session.database(), invocation))
            }
            Kind::Stateless(run) => Work::Done(run(session.gateway.client.node_time(), &arguments)),
            Kind::Local(run) => Work::Done(run(session, &arguments)),
            // Queued in a transaction, whose `EXEC` ends the watch anyway.
            Kind::Control(Control::Unwatch) => Work::Done(Ok(Reply::OK)),
            Kind::Keyspace(_) | Kind::Control(_) => unreachable!("the dispatcher runs these commands itself"),
        })
    }

    pub(crate) async fn run(self, gateway: &Gateway) -> Reply {
        match self {
            Work::Done(result) => result.into(),
            Work::Step(step) => {
                run_unwatched(gateway, &[step], "ERR").await.and_then(|mut results| results.remove(0)).into()
            }
        }
    }
}

/// The commands of a transaction.
#[derive(Default)]
pub(crate) struct Plan {
    steps: Vec<Arc<Step>>,
    /// One per command. If it is `None`, the reply is the result of the next step.
    results: Vec<Option<Result<Reply>>>,
    budget: ReplyBudget,
}

impl Plan {
    pub(crate) fn add(&mut self, work: Work) {
        self.results.push(match work {
            Work::Done(result) => Some(self.budget.admit(result)),
            Work::Step(step) => {
                self.steps.push(step);
                None
            }
        });
    }

    /// Returns one reply per command, or `None` if a watched key may have changed.
    pub(crate) async fn run(self, gateway: &Gateway, watched: Watched) -> Result<Option<Vec<Reply>>> {
        let of_steps = if watched.is_empty() {
            Some(run_unwatched(gateway, &self.steps, "EXECABORT").await?)
        } else {
            executor::run(gateway, &self.steps, watched).await?
        };
        Ok(of_steps.map(|of_steps| {
            let mut of_steps = of_steps.into_iter();
            self.results
                .into_iter()
                .filter_map(|result| result.or_else(|| of_steps.next()))
                .map(Reply::from)
                .collect()
        }))
    }
}

/// Runs the steps atomically. If they are too much for one transaction, runs each half by itself, where that is allowed.
/// Deletes always are, because caches ignore a refusal. `code` is that of a refusal.
async fn run_unwatched(gateway: &Gateway, steps: &[Arc<Step>], code: &str) -> Result<Results> {
    let too_much = match executor::run(gateway, steps, Watched::new()).await {
        Err(error) if error.is_too_much() && steps.iter().any(|step| step.may_write()) => error,
        result => return result.map(Option::unwrap_or_default),
    };
    let halves = if let [step] = steps { Some(step.halves().ok_or_else(|| too_much.clone())?) } else { None };
    if !steps.iter().all(|step| matches!(step.action(), Some(Action::Delete(_)))) {
        gateway.allowed.check_non_atomic(code, &too_much)?;
    }
    let parts = halves.as_ref().map_or(steps, |(halves, _)| halves);
    let (first, second) = parts.split_at(parts.len() / 2);
    let mut results = Box::pin(run_unwatched(gateway, first, code)).await?;
    results.extend(Box::pin(run_unwatched(gateway, second, code)).await.map_err(Error::partial)?);
    Ok(match halves {
        Some((_, combine)) => vec![combine.apply(results.into_iter()).map_err(Error::partial)],
        None => results,
    })
}
