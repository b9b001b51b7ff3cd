//! The commands of one connection that have been accepted but not answered: a Request Pipeline (*Patterns of
//! Distributed Systems*). Commands that wait for the same key run together, as one request to the cluster. In an ordered
//! pipeline, [commands on different keys](super::batch) can do so too.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_lite::future::Boxed;
use futures_lite::{FutureExt, StreamExt};
use futures_util::stream::FuturesUnordered;
use smallvec::SmallVec;

use super::batch;
use super::key_order::{KeyOrder, Names};
use crate::limits::{BATCH_COMMANDS_MAX, PIPELINE_BYTES_MAX, PIPELINE_COMMANDS_MAX};
use crate::metrics::Timing;
use crate::plan::Work;
use crate::resp::Reply;
use crate::step::Step;
use crate::{Gateway, executor};

/// An idle connection keeps memory for this many commands.
const IDLE_SLOTS: usize = 4;

/// After a batch has failed, this many commands run without one, so that failures add little to their cost.
const UNBATCHED_COMMANDS: u64 = 64;

/// How the commands of one connection may overlap. Replies are always sent in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pipelines {
    /// Commands take effect in the order in which they were sent.
    #[default]
    Ordered,
    /// Commands take effect in order only on each key.
    Concurrent,
}

impl FromStr for Pipelines {
    type Err = String;

    fn from_str(text: &str) -> Result<Pipelines, String> {
        match text {
            "ordered" => Ok(Pipelines::Ordered),
            "concurrent" => Ok(Pipelines::Concurrent),
            _ => Err("expected ordered or concurrent".to_owned()),
        }
    }
}

impl fmt::Display for Pipelines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Pipelines::Ordered { "ordered" } else { "concurrent" })
    }
}

#[derive(Default)]
pub(super) struct Pipeline {
    mode: Pipelines,
    slots: VecDeque<Slot>,
    /// The number of the command in the first slot.
    first: u64,
    order: KeyOrder,
    /// Commands whose reply would have been large. Each runs again once all earlier replies are out of the way, so
    /// that the pipeline holds only one large reply at a time.
    postponed: BTreeSet<u64>,
    /// The number of the first command that may begin a batch across keys.
    batches_from: u64,
    running: FuturesUnordered<Boxed<Finished>>,
    /// The requests to the cluster that the running commands make.
    requests: usize,
    request_bytes: usize,
    reply_bytes: usize,
}

struct Slot {
    state: State,
    /// The size of the request, and later of the reply.
    bytes: usize,
    timing: Timing,
}

enum State {
    /// A command stays in this state while it runs, because its request may end before it.
    Unfinished(Arc<Step>),
    Finished(Reply),
}

struct Finished {
    first: u64,
    /// Commands by their number.
    replies: SmallVec<[(u64, Reply); 1]>,
    requests: usize,
    /// Whether this was a batch across keys that has answered few of its commands.
    was_wasted: bool,
}

impl Pipeline {
    pub(super) fn new(mode: Pipelines) -> Pipeline {
        Pipeline { mode, ..Pipeline::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn has_several(&self) -> bool {
        self.slots.len() > 1
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    pub(super) fn is_one_read(&self) -> bool {
        self.slots.len() == 1 && matches!(&self.slots[0].state, State::Unfinished(step) if !step.may_write())
    }

    pub(super) fn can_start(&self) -> bool {
        self.order.has_ready() || self.postponed.contains(&self.first)
    }

    /// The size of the oldest unfinished request, and of the others.
    pub(super) fn request_bytes(&self) -> (usize, usize) {
        let oldest = self.slots.front().filter(|slot| !matches!(slot.state, State::Finished(_)));
        let oldest = oldest.map_or(0, |slot| slot.bytes);
        (oldest, self.request_bytes - oldest)
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    pub(super) fn has_room(&self) -> bool {
        self.slots.len() < PIPELINE_COMMANDS_MAX && self.request_bytes < PIPELINE_BYTES_MAX
    }

    /// The queues in which a command on these keys waits. In an ordered pipeline, all commands share one.
    pub(super) fn names<'a>(&self, key_names: impl Iterator<Item = &'a Bytes>) -> Names {
        match self.mode {
            Pipelines::Ordered => Names::from_iter([Bytes::new()]),
            Pipelines::Concurrent => key_names.cloned().collect(),
        }
    }

    pub(super) fn push(&mut self, step: Arc<Step>, names: Names, timing: Timing) {
        self.order.push(self.first + self.slots.len() as u64, names);
        self.request_bytes += timing.request_bytes;
        self.slots.push_back(Slot { state: State::Unfinished(step), bytes: timing.request_bytes, timing });
    }

    pub(super) fn push_reply(&mut self, reply: Reply, timing: Timing) {
        self.slots.push_back(Slot { state: State::Finished(reply), bytes: 0, timing });
    }

    pub(super) fn pop_reply(&mut self) -> Option<(Reply, Timing)> {
        let slot = self.slots.pop_front_if(|slot| matches!(slot.state, State::Finished(_)))?;
        let State::Finished(reply) = slot.state else { return None };
        self.first += 1;
        self.reply_bytes -= slot.bytes;
        if self.slots.is_empty() {
            self.slots.shrink_to(IDLE_SLOTS);
        }
        Some((reply, slot.timing))
    }

    /// Starts commands whose turn has come, oldest first, while fewer than `requests_max` requests are in flight.
    pub(super) fn start(&mut self, gateway: &Arc<Gateway>, requests_max: usize) {
        while self.requests < requests_max
            && let Some(number) = self.postponed.take(&self.first).or_else(|| self.order.take_ready())
        {
            let (length, is_across_keys) = self.next_request(gateway, number);
            let (numbers, steps): (SmallVec<[_; 1]>, Vec<_>) =
                self.queue_of(number).take(length).map(|(number, step)| (number, Arc::clone(step))).unzip();
            let (gateway, is_first, requests) =
                (Arc::clone(gateway), number == self.first, steps[0].keys.len().max(1));
            let task = async move {
                let _writer = steps.iter().any(|step| step.may_write()).then(|| gateway.batching.writer());
                let replies = if is_across_keys {
                    Box::pin(batch::run(&gateway, steps, is_first)).await
                } else {
                    run_on_same_keys(&gateway, steps, is_first).await
                };
                let was_wasted = is_across_keys && replies.len() * 4 < length;
                Finished {
                    first: number,
                    replies: numbers.into_iter().zip(replies).collect(),
                    requests,
                    was_wasted,
                }
            };
            self.requests += requests;
            self.running.push(task.boxed());
        }
    }

    /// How many commands run together, starting with this one, and whether they are a batch across keys.
    fn next_request(&self, gateway: &Gateway, number: u64) -> (usize, bool) {
        let waiting = || self.queue_of(number).map(|(_, step)| step);
        if self.mode == Pipelines::Ordered
            && number >= self.batches_from
            && self.has_several()
            && let Some(length) = batch::length(gateway, &Vec::from_iter(waiting()))
        {
            return (length, true);
        }
        let keys = waiting().next().map(|step| &step.keys).filter(|keys| keys.len() == 1);
        (waiting().take_while(|step| Some(&step.keys) == keys).count().max(1), false)
    }

    /// A command that may start, and the next ones in its queue.
    fn queue_of(&self, number: u64) -> impl Iterator<Item = (u64, &Arc<Step>)> {
        let step_of = |number| match &self.slots[(number - self.first) as usize].state {
            State::Unfinished(step) => Some((number, step)),
            State::Finished(_) => None,
        };
        self.order.queue_of(number).take(BATCH_COMMANDS_MAX).map_while(step_of)
    }

    /// Drives the running commands. Ready if any has finished, or a reply can be sent.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut is_ready = self.slots.front().is_some_and(|slot| matches!(slot.state, State::Finished(_)));
        while let Poll::Ready(Some(Finished { first, replies, requests, was_wasted })) =
            self.running.poll_next(context)
        {
            self.requests -= requests;
            if was_wasted {
                self.batches_from = first + UNBATCHED_COMMANDS;
            }
            self.postponed.extend(replies.is_empty().then_some(first));
            for (number, reply) in replies {
                self.order.finish(number);
                let slot = &mut self.slots[(number - self.first) as usize];
                self.request_bytes -= std::mem::replace(&mut slot.bytes, reply.size());
                self.reply_bytes += slot.bytes;
                slot.state = State::Finished(reply);
            }
            is_ready = true;
        }
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits for the running commands, and starts no others.
    pub(super) async fn finish_running(&mut self) {
        while self.running.next().await.is_some() {}
    }
}

/// Runs one command, or several on the same key. Returns the replies to the first ones, and at least one if `is_first`.
async fn run_on_same_keys(gateway: &Gateway, steps: Vec<Arc<Step>>, is_first: bool) -> Vec<Reply> {
    let first = Arc::clone(&steps[0]);
    if first.keys.len() == 1 {
        let replies = executor::run_leading(gateway, steps, is_first).await;
        if !replies.is_empty() || !is_first {
            return replies;
        }
    }
    // The command has several keys, or is a script that has asked for others.
    vec![Box::pin(Work::Step(first).run(gateway)).await]
}
