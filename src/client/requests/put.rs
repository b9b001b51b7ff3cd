//! The builder of puts, deletes, increments and map edits.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_core::causality::{ContextToken, OperationId};
use starling_core::wire::client::{Code, Level, Mutation, Problem, Written};

use crate::atomic::plain_write;
use crate::client::{Client, bytes_of};
use crate::error::WriteError;
use crate::operation::outcome::Success;
use crate::results::context::Context;
use crate::results::decided::Decided;
use crate::results::receipt::Receipt;
use crate::write::outcome::{FailedWrite, WriteResult};
use crate::write::plan::{Expiry, Plan};
use crate::write::replace::replace;
use crate::write::send::send;

/// A put, delete, increment or [map edit](crate::Map). Set any options, then await it.
///
/// Created by [`Client::put_with`], [`Client::put_blind`], [`Client::delete`], [`Client::delete_with`] and
/// [`Client::increment`].
///
/// A write takes effect at most once, however often the client retries it: all attempts carry the same
/// operation id, which the replicas use to deduplicate them. Replicas remember a key's last 64 operations for
/// one minute. A later retry changes nothing, and ends as [unknown](WriteError::Unknown). Increments are deduplicated by
/// the single node that receives all their attempts, as long as it does not restart.
#[derive(Clone)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Put {
    client: Client,
    plan: Plan,
    replaces: Replaces,
    /// Whether to fail instead of overwriting a register that the context does not match.
    spares_register: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replaces {
    /// The values that the mutation's context covers, if it has one.
    Seen,
    /// Whatever the key holds.
    Current,
}

impl Client {
    /// Writes a value that replaces the values returned by an earlier read. `seen`, the context of that read,
    /// identifies both the key and the values to replace.
    ///
    /// On a [register](Client::put_if), the write is refused if the key has changed since the read. Counters
    /// and maps always refuse it.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let reading = client.get("greeting").await?;
    /// let receipt = client.put_with(reading.context(), "hello").await?;
    /// assert!(receipt.siblings > 1 || client.get("greeting").await?.values() == ["hello"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_with(&self, seen: &Context, value: impl Into<Bytes>) -> Put {
        let token = seen.token().cloned();
        self.write(seen.key().clone(), Mutation::Put { value: value.into(), context: token, expires: None })
    }

    /// Writes a value without reading the key first.
    ///
    /// A blind put replaces nothing: existing values remain as siblings, and reads return all of them. Use it
    /// for keys that are written only once, and [`set`](Client::set) or [`update`](Client::update) otherwise.
    /// Counters, maps and [registers](Client::put_if) that have a value refuse it.
    pub fn put_blind(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        self.write(bytes_of(key), Mutation::Put { value: value.into(), context: None, expires: None })
    }

    /// Deletes a key: reads it from a majority, and deletes the values that this read finds. A concurrent write
    /// survives, however late or often the delete is retried.
    ///
    /// A counter is deleted along with any concurrent increments, and a [register](Client::put_if) is deleted
    /// atomically, whatever it holds by then.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Put {
        self.write(bytes_of(key), Mutation::Delete { context: None })
    }

    /// Deletes the values returned by an earlier read, and keeps any written since. If that read found no
    /// record of the key, there is nothing to delete and the call fails with
    /// [`NotApplied`](WriteError::NotApplied).
    pub fn delete_with(&self, seen: &Context) -> Put {
        let delete = self.write(seen.key().clone(), Mutation::Delete { context: seen.token().cloned() });
        Put { replaces: Replaces::Seen, ..delete }
    }

    /// Adds `number`, which may be negative, to a counter. An absent key counts as 0, and reads return the
    /// total as text.
    ///
    /// No increment is lost or counted twice, however many clients increment concurrently.
    ///
    /// Retries go to the node that received the first attempt, which deduplicates them. If that node restarts
    /// before it replies, the result is [`Unknown`](WriteError::Unknown): the increment may or may not have
    /// been applied.
    ///
    /// With a [sloppy](Put::sloppy) quorum, both sides of a partition can count, but reads and backups can miss a
    /// committed increment until its hints are delivered. Sloppy increments, and those that wait for only one
    /// replica, are lost if the other side has deleted or overwritten the counter.
    ///
    /// Once the key has had an [atomic update](Client::atomic) or a conditional write, increments run as atomic ones
    /// too, and need a majority whatever their consistency level. A value with a TTL is refused; use
    /// [`AtomicKey::increment`](crate::AtomicKey::increment) for that.
    ///
    /// To reset a counter, subtract the value you read. [`set`](Client::set) and [`delete`](Client::delete) discard
    /// the counter along with any concurrent increments. Other puts and deletes are refused.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.increment("visits", 1).await?;
    /// if let Some(visits) = client.get("visits").await?.latest() {
    ///     println!("{} visits", String::from_utf8_lossy(visits));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn increment(&self, key: impl AsRef<[u8]>, number: i64) -> Put {
        self.write(bytes_of(key), Mutation::Increment { by: number })
    }

    /// Makes any kind of change. A TTL in `mutation` is ignored; use [`Put::ttl`]. A delete or map edit without
    /// a context reads one.
    #[doc(hidden)]
    pub fn write(&self, key: Bytes, mutation: Mutation) -> Put {
        let replaces = match &mutation {
            Mutation::Delete { context: None } => Replaces::Current,
            Mutation::Map(edit) if !edit.is_exact => Replaces::Current,
            _ => Replaces::Seen,
        };
        Put {
            client: self.clone(),
            plan: Plan::new(&self.cluster, key, mutation),
            replaces,
            spares_register: false,
        }
    }
}

impl Put {
    /// Sets the consistency level: how many replicas must have the write on disk. Default: a majority.
    ///
    /// A count above the number of replicas is refused. [`Client::delete`] and all writes to a
    /// [register](Client::put_if) always wait for at least a strict majority.
    pub fn w(mut self, level: Level) -> Put {
        self.plan.w = level;
        self
    }

    /// Sets the value's time to live, counted from the start of the write. Once the value expires, reads no
    /// longer return it and its space is eventually reclaimed.
    ///
    /// The TTL belongs to this value, not to the key: later writes do not inherit it, except that
    /// [`update`](crate::Client::update) keeps it.
    ///
    /// Readers may disagree about the exact moment of expiry by as much as the clock skew between nodes.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.plan.expiry = Some(Expiry::After { ttl, spent: Duration::ZERO });
        self
    }

    /// Like [`ttl`](Put::ttl), but takes an absolute time. A time in the past writes a value that has already
    /// expired.
    pub fn expires_at(mut self, moment: SystemTime) -> Put {
        self.plan.expiry = Some(Expiry::at(moment));
        self
    }

    /// Uses a sloppy quorum: a hint on another node counts towards [`w`](Put::w) in place of an unreachable
    /// replica. Reads and backups can miss the write until the hint is delivered.
    pub fn sloppy(mut self) -> Put {
        self.plan.sloppy = true;
        self
    }

    /// Uses a strict quorum: only replicas of the key count towards [`w`](Put::w). This is the default.
    pub fn strict(mut self) -> Put {
        self.plan.sloppy = false;
        self
    }

    /// Sets the time limit, including retries. Default: [`Deadlines::request`](crate::Deadlines::request).
    ///
    /// While the cluster is overloaded, a write may spend up to 80 % of this time in the client's queue.
    pub fn deadline(mut self, deadline: Duration) -> Put {
        self.plan.options.deadline = deadline;
        self
    }

    /// Sets the maximum number of attempts. Default: as many as fit before the deadline.
    pub fn attempts(mut self, max: u32) -> Put {
        self.plan.options.attempts = max;
        self
    }

    /// Sets how long to keep retrying after a node reports that too few of the key's replicas are available,
    /// because they are unreachable or their disks are full.
    ///
    /// Default: until the deadline, since the replicas may come back. Interactive programs may prefer a short
    /// wait; the error names the missing replicas.
    pub fn wait_for_owners(mut self, at_most: Duration) -> Put {
        self.plan.options.wait_for_owners = at_most;
        self
    }

    /// Turns the write into a retry of `operation`, a bulk write of the same value. If that was applied, the write
    /// is deduplicated and its context is ignored.
    #[doc(hidden)]
    pub fn repeating(mut self, operation: OperationId) -> Put {
        self.plan.repeats = Some(operation);
        self
    }

    /// Makes the write take effect at most once, however many clients send it with this operation id. A different
    /// write to the key with the same id is refused.
    #[doc(hidden)]
    pub fn idempotency_key(mut self, operation: OperationId) -> Put {
        self.plan.is_keyed = true;
        self.repeating(operation)
    }

    /// Makes the write replace whatever the key holds. If it has a context, that only saves the first read.
    #[doc(hidden)]
    pub fn replacing_current(self) -> Put {
        Put { replaces: Replaces::Current, ..self }
    }

    /// Like [`replacing_current`](Put::replacing_current), but leaves a register that has changed since the read, which may
    /// be a lease by now.
    pub(crate) fn replacing_unless_register(self) -> Put {
        starling_core::planted!(PrefixDeletionOverwritesRegisters => return self.replacing_current());
        Put { spares_register: true, ..self.replacing_current() }
    }

    /// Lets a write with the context of a read replace a counter too, as a set would.
    #[doc(hidden)]
    pub fn even_a_counter(self) -> Put {
        let is_counter = self.plan.mutation.context().is_some_and(ContextToken::is_read_only);
        if is_counter { self.replacing_current() } else { self }
    }

    /// Runs the write and returns the result as a protocol response, for proxies and gateways.
    ///
    /// The result covers all attempts. If the outcome is unknown, `problem` gives the reason, which may
    /// differ from the error of the last attempt.
    pub async fn answer(self) -> Written {
        let context = self.plan.mutation.context().cloned();
        // A write with neither a context nor a condition conflicts only because the key is a register. The error
        // message then helps more than the value.
        let wants_found = context.is_some() || self.plan.mutation.is_conditional();
        match self.run().await {
            Ok(success) => success.value,
            Err(mut failed) => {
                let found = failed.found.take().filter(|_| wants_found);
                found.unwrap_or_else(|| Written { context, ..failed.into_response() })
            }
        }
    }

    /// Runs a conditional write, or a plain write whose key may turn out to be a register (a CAS key).
    #[doc(hidden)]
    pub async fn decide(self) -> Result<Decided, WriteError> {
        let key = self.plan.key.clone();
        let found = match self.run().await {
            Ok(Success { value: Written { found: Some(found), .. }, .. }) => found,
            Ok(success) => {
                return Ok(Decided::Done(Receipt::new(key, success.value, success.node, success.attempt)));
            }
            Err(mut failed) => {
                failed.found.take().and_then(|refusal| refusal.found).ok_or_else(|| failed.into_error())?
            }
        };
        Ok(Decided::NotDone((*found).into()))
    }

    async fn run(self) -> WriteResult {
        let Put { client: Client { cluster, atomic_queues, .. }, mut plan, replaces, spares_register } = self;
        if plan.is_keyed {
            plan.repeats = plan.repeats.map(|key| key.of_request(&(&plan.mutation, plan.expiry)));
        }
        match (&plan.mutation, replaces) {
            (Mutation::Delete { context: None }, Replaces::Seen) => {
                let message = "the context is empty (the read found no value), so there is nothing to delete";
                return Err(FailedWrite::unsent(Problem::new(Code::BadRequest, message)));
            }
            // The caller of a delete expects that later reads find nothing.
            (Mutation::Delete { .. }, Replaces::Current) => {
                (plan.w, plan.sloppy) = (plan.w.at_least_majority(), false);
            }
            (Mutation::Increment { .. }, _) | (_, Replaces::Current) => {}
            (_, Replaces::Seen) => return send(&cluster, plan).await,
        }
        let until = cluster.now() + plan.options.deadline;
        let result = match replaces {
            Replaces::Seen => send(&cluster, plan.clone()).await,
            Replaces::Current => Box::pin(replace(&cluster, plan.clone())).await,
        };
        match result {
            Err(failed)
                if failed.has_met_a_register()
                    && !spares_register
                    && plan.mutation.as_map_edit().is_none() =>
            {
                plan.must_end_by(until, &cluster);
                Box::pin(plain_write::run(&cluster, &atomic_queues, plan)).await
            }
            result => result,
        }
    }
}

impl IntoFuture for Put {
    type Output = Result<Receipt, WriteError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let key = self.plan.key.clone();
            let success = self.run().await.map_err(|failed| failed.into_error())?;
            Ok(Receipt::new(key, success.value, success.node, success.attempt))
        })
    }
}
