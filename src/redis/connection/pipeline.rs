//! The commands of one connection that have been accepted but not answered: a Request Pipeline (*Patterns of
//! Distributed Systems*). Commands that wait for the same key run together, as one request to the cluster.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_lite::future::Boxed;
use futures_lite::{FutureExt, StreamExt};
use futures_util::stream::FuturesUnordered;
use smallvec::{SmallVec, smallvec};

use super::key_order::{KeyOrder, Names};
use crate::Gateway;
use crate::executor::{self, Step};
use crate::limits::{BATCH_COMMANDS_MAX, PIPELINE_BYTES_MAX, PIPELINE_COMMANDS_MAX};
use crate::metrics::Timing;
use crate::plan::Work;
use crate::resp::Reply;

/// An idle connection keeps memory for this many commands.
const IDLE_SLOTS: usize = 4;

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
    slots: VecDeque<Slot>,
    /// The number of the command in the first slot.
    first: u64,
    order: KeyOrder,
    /// Commands whose reply would have been large. Each runs again once all earlier replies are out of the way, so
    /// that the pipeline holds only one large reply at a time.
    postponed: BTreeSet<u64>,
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
    /// A command on one key. It stays in this state while its batch runs, because the batch may end before it.
    OnKey(Bytes, Step),
    Waiting(Work),
    Running,
    Finished(Reply),
}

struct Finished {
    first: u64,
    /// Commands by their number.
    replies: SmallVec<[(u64, Reply); 1]>,
    requests: usize,
}

impl Pipeline {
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
        self.slots.len() == 1 && matches!(&self.slots[0].state, State::OnKey(_, step) if !step.may_write())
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

    /// Whether a command on these keys may be pushed now.
    pub(super) fn admits(&self, mode: Pipelines, names: &Names) -> bool {
        let has_room = self.slots.len() < PIPELINE_COMMANDS_MAX && self.request_bytes < PIPELINE_BYTES_MAX;
        has_room && (mode == Pipelines::Concurrent || self.order.would_run_last(names))
    }

    pub(super) fn push(&mut self, work: Work, names: Names, bytes: usize, timing: Timing) {
        self.order.push(self.first + self.slots.len() as u64, names);
        self.request_bytes += bytes;
        let state =
            if let Work::Key(key, step) = work { State::OnKey(key, step) } else { State::Waiting(work) };
        self.slots.push_back(Slot { state, bytes, timing });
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
            let (gateway, index) = (Arc::clone(gateway), (number - self.first) as usize);
            if let State::OnKey(key, _) = &self.slots[index].state {
                let key = key.clone();
                let (numbers, steps): (SmallVec<[_; 1]>, _) = self.batch_from(number).unzip();
                self.spawn(1, async move {
                    let replies = executor::run_leading(&gateway, &key, steps, index == 0).await;
                    Finished {
                        first: number,
                        replies: numbers.into_iter().zip(replies).collect(),
                        requests: 1,
                    }
                });
            } else if let State::Waiting(work) =
                std::mem::replace(&mut self.slots[index].state, State::Running)
            {
                let requests = work.key_count();
                self.spawn(requests, async move {
                    Finished {
                        first: number,
                        replies: smallvec![(number, work.run(&gateway).await)],
                        requests,
                    }
                });
            }
        }
    }

    fn spawn(&mut self, requests: usize, task: impl Future<Output = Finished> + Send + 'static) {
        self.requests += requests;
        self.running.push(task.boxed());
    }

    /// A command, and those after it that have only the same key.
    fn batch_from(&self, number: u64) -> impl Iterator<Item = (u64, Step)> {
        let step_of = |number| match &self.slots[(number - self.first) as usize].state {
            State::OnKey(_, step) => Some((number, step.clone())),
            _ => None,
        };
        self.order.queue_of(number).take(BATCH_COMMANDS_MAX).map_while(step_of)
    }

    /// Drives the running commands. Ready if any has finished, or a reply can be sent.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut is_ready = self.slots.front().is_some_and(|slot| matches!(slot.state, State::Finished(_)));
        while let Poll::Ready(Some(Finished { first, replies, requests })) = self.running.poll_next(context) {
            self.requests -= requests;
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
