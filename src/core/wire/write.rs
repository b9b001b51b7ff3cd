//! Writes to a single key: puts, deletes, increments, conditional writes, atomic updates and map edits.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::Level;
use crate::causality::{Basis, Condition, ContextToken, Expected, Item, MapTarget, OperationId, Step};
use crate::codec::SharedBytes;
use crate::time::WallTime;

/// One attempt to change a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub key: Bytes,
    pub mutation: Mutation,
    /// Identifies the operation across retries.
    pub operation: OperationId,
    /// Whether `operation` comes from an idempotency key. Another client may then have sent the write before, so its
    /// attempts start at 2.
    pub is_keyed: bool,
    /// Whether the client library has read the context for this write, at its consistency level.
    pub has_read: bool,
    /// The attempt number, starting at 1. Except for a conditional write, it stays at 1 as long as every earlier
    /// attempt was *not applied*. Once an attempt of an increment may have been applied, all retries must go to
    /// the same node, because only that node can deduplicate them.
    pub attempt: u32,
    /// How many replicas must store the write durably.
    pub w: Level,
    /// Sloppy quorum: whether a hint counts towards `w` in place of the replica it is meant for.
    pub sloppy: bool,
    /// The client's estimate of node time when it sent this attempt, so that the node can refuse a write that
    /// [depends](Write::depends_on_time) on a wrong estimate. Other writes do not carry it.
    pub sent: Option<WallTime>,
}

impl Write {
    /// How errors refer to a write with an idempotency key.
    pub const KEYED: &str = "a write with an idempotency key";

    /// How errors refer to a write that Paxos decides.
    pub const CONDITIONAL: &str = "a conditional write or atomic update";

    /// How errors refer to a delete of whatever the key holds.
    pub const WHOLE_DELETE: &str = "a delete without a context";

    /// Whether the sender has made an earlier attempt that may take effect.
    #[must_use]
    pub fn is_retry(&self) -> bool {
        self.attempt > 1 + u32::from(self.is_keyed)
    }

    /// Whether the write belongs on the key's first replica even if the key does not seem busy. Until it has had a
    /// conflict, an ordinary atomic update does not.
    #[must_use]
    pub fn needs_first_replica(&self) -> bool {
        match &self.mutation {
            Mutation::Replace(replace) => !replace.reserve.is_zero() || self.is_keyed,
            Mutation::Step(step) => step.waits(),
            mutation => matches!(mutation, Mutation::PutIf { .. } | Mutation::DeleteIf { .. }),
        }
    }

    /// Describes the write if it reads a majority first, whatever its consistency level.
    #[must_use]
    pub fn why_it_reads(&self) -> Option<&'static str> {
        let what = if self.is_keyed { Write::KEYED } else { "a retry" };
        (self.attempt > 1 && !self.mutation.is_increment()).then_some(what)
    }

    /// Whether a wrong estimate of node time could make the value disappear early. An atomic update deletes a
    /// value whose new expiry time seems to have passed.
    #[must_use]
    pub fn depends_on_time(&self) -> bool {
        let writes =
            self.mutation.as_replace().is_some() || self.mutation.as_step().and_then(Step::write).is_some();
        self.expires().is_some() || writes && self.mutation.value().is_none()
    }

    /// The operation whose mark the write may leave. A lock's mark is left when its write is applied.
    #[must_use]
    pub fn marked_as(&self) -> OperationId {
        if let Some(Step::Lock { owner, .. }) = self.mutation.as_step() { *owner } else { self.operation }
    }

    /// When the written value expires, in node time.
    #[must_use]
    pub fn expires(&self) -> Option<WallTime> {
        match &self.mutation {
            mutation if mutation.value().is_none() => None,
            Mutation::Put { expires, .. } | Mutation::PutIf { expires, .. } => *expires,
            Mutation::Replace(replace) => replace.expires,
            Mutation::Map(edit) => edit.expires,
            Mutation::Step(step) => step.write()?.expires,
            Mutation::Delete { .. }
            | Mutation::Increment { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch => None,
        }
    }
}

/// The change that a write makes. A `context` is the causal context from a previous read, and `expires` is
/// in node time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mutation {
    /// Replaces the values that the context covers. Without a context, the put is *blind* and adds a sibling.
    Put {
        #[serde(deserialize_with = "SharedBytes::required")]
        value: Bytes,
        context: Option<ContextToken>,
        expires: Option<WallTime>,
    },
    /// Deletes the values that the context covers. Without a context it deletes nothing, so to delete a whole
    /// key, the client reads one first.
    Delete { context: Option<ContextToken> },
    /// Adds to a counter.
    Increment { by: i64 },
    /// Compare-and-set.
    PutIf {
        condition: Condition,
        #[serde(deserialize_with = "SharedBytes::required")]
        value: Bytes,
        expires: Option<WallTime>,
        /// Whether the write acquires or renews a lease.
        is_lease: bool,
    },
    /// Compare-and-delete.
    DeleteIf { condition: Condition },
    /// Fetches the key's state for an atomic update. A read would have to wait for a pause between ballots, or pre-empt
    /// one. A fetch queues with the writes instead.
    Fetch,
    /// The write of an atomic update.
    Replace(Replace),
    /// Edits a map.
    Map(Box<MapEdit>),
    /// One ballot of a transaction.
    Step(Box<Step>),
}

/// Replaces the values of a map's field that the context covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapEdit {
    pub target: MapTarget,
    /// The field's new value, or `None` to remove it.
    #[serde(deserialize_with = "SharedBytes::optional")]
    pub value: Option<Bytes>,
    pub context: Option<ContextToken>,
    /// Whether the context is the application's, so that the edit must wait for everything that it covers.
    /// Otherwise the client library reads the context before the first attempt.
    pub is_exact: bool,
    pub expires: Option<WallTime>,
}

impl MapEdit {
    /// A put of a field, or its removal if `value` is `None`, without a context.
    #[must_use]
    pub fn field(name: Bytes, value: Option<Bytes>) -> MapEdit {
        let target = MapTarget::Field(name);
        MapEdit { target, value, context: None, is_exact: false, expires: None }
    }

    /// Replaces all values that `context` covers with `items`.
    #[must_use]
    pub fn whole(items: Vec<Item>, context: Option<ContextToken>) -> MapEdit {
        MapEdit { target: MapTarget::Whole(items), ..MapEdit::field(Bytes::new(), None) }
            .with_context(context)
    }

    /// Makes the edit replace exactly the values that `context` covers.
    #[must_use]
    pub fn with_context(self, context: Option<ContextToken>) -> MapEdit {
        MapEdit { context, is_exact: true, ..self }
    }

    /// The field's name, unless the edit replaces the whole map.
    #[must_use]
    pub fn name(&self) -> Option<&Bytes> {
        if let MapTarget::Field(name) = &self.target { Some(name) } else { None }
    }

    /// The items, if the edit replaces the whole map.
    #[must_use]
    pub fn items(&self) -> &[Item] {
        if let MapTarget::Whole(items) = &self.target { items } else { &[] }
    }
}

impl From<MapEdit> for Mutation {
    fn from(edit: MapEdit) -> Mutation {
        Mutation::Map(Box::new(edit))
    }
}

/// Replaces all of a key's values. The write's operation id must come from a
/// [`Session`](crate::causality::Session), or from an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replace {
    pub expected: Expected,
    /// The new value, or `None` to delete.
    #[serde(deserialize_with = "SharedBytes::optional")]
    pub value: Option<Bytes>,
    /// When the value expires, in node time.
    pub expires: Option<WallTime>,
    /// If the precondition fails, how long the coordinator makes other writes to the key wait for this
    /// session's next one.
    pub reserve: Duration,
}

impl Replace {
    /// The longest time for which a coordinator reserves a key.
    pub const RESERVATION_MAX: Duration = Duration::from_secs(1);

    /// A key counts as *busy* for this long after the start of a ballot.
    pub const BUSY_FOR: Duration = Duration::from_millis(250);

    /// Only asks whether a [repeatable](Replace::repeatable) request with the same operation id was applied.
    pub const PROBE: Replace =
        Replace { expected: Expected::AlreadyApplied, value: None, expires: None, reserve: Duration::ZERO };

    /// Replaces the key's state unconditionally.
    #[must_use]
    pub fn overwrite(value: Option<Bytes>, expires: Option<WallTime>) -> Replace {
        Replace { expected: Expected::Anything, value, expires, reserve: Duration::ZERO }
    }

    /// Marks the request as [repeatable](Expected::Repeatable). Its response then includes the key's state
    /// even if it is committed, because the update may have been applied long before.
    #[must_use]
    pub fn repeatable(self) -> Replace {
        let Expected::Revision(revision) = self.expected else { return self };
        Replace { expected: Expected::Repeatable(revision), ..self }
    }
}

impl Mutation {
    /// A put of `value`, or a delete if it is `None`.
    #[must_use]
    pub fn plain(value: Option<Bytes>, context: Option<ContextToken>) -> Mutation {
        match value {
            Some(value) => Mutation::Put { value, context, expires: None },
            None => Mutation::Delete { context },
        }
    }

    /// A conditional put of `value`, or a conditional delete if it is `None`.
    #[must_use]
    pub fn conditional(value: Option<Bytes>, condition: Condition) -> Mutation {
        match value {
            Some(value) => Mutation::PutIf { condition, value, expires: None, is_lease: false },
            None => Mutation::DeleteIf { condition },
        }
    }

    /// Sets when the value expires. Affects only puts.
    #[must_use]
    pub fn expiring(mut self, time: Option<WallTime>) -> Mutation {
        match &mut self {
            Mutation::Put { expires, .. } | Mutation::PutIf { expires, .. } => *expires = time,
            Mutation::Map(edit) => edit.expires = time.filter(|_| edit.value.is_some()),
            Mutation::Delete { .. }
            | Mutation::Increment { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch
            | Mutation::Step(_)
            | Mutation::Replace(_) => {}
        }
        self
    }

    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            Mutation::Put { value, .. } | Mutation::PutIf { value, .. } => Some(value),
            Mutation::Replace(replace) => replace.value.as_ref(),
            Mutation::Map(edit) => edit.value.as_ref(),
            Mutation::Step(step) => step.write()?.value.as_ref(),
            Mutation::Delete { .. }
            | Mutation::Increment { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch => None,
        }
    }

    #[must_use]
    pub fn context(&self) -> Option<&ContextToken> {
        match self {
            Mutation::Put { context, .. } | Mutation::Delete { context } => context.as_ref(),
            Mutation::Map(edit) => edit.context.as_ref(),
            Mutation::Increment { .. }
            | Mutation::PutIf { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch
            | Mutation::Step(_)
            | Mutation::Replace(_) => None,
        }
    }

    /// Replaces the context, if the mutation can have one.
    pub fn set_context(&mut self, token: ContextToken) {
        match self {
            Mutation::Put { context, .. } | Mutation::Delete { context } => {
                *context = Some(token);
            }
            Mutation::Map(edit) => edit.context = Some(token),
            Mutation::Increment { .. }
            | Mutation::PutIf { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch
            | Mutation::Step(_)
            | Mutation::Replace(_) => {}
        }
    }

    #[must_use]
    pub fn is_conditional(&self) -> bool {
        match self {
            Mutation::PutIf { .. }
            | Mutation::DeleteIf { .. }
            | Mutation::Fetch
            | Mutation::Replace(_)
            | Mutation::Step(_) => true,
            Mutation::Put { .. }
            | Mutation::Delete { .. }
            | Mutation::Increment { .. }
            | Mutation::Map(_) => false,
        }
    }

    #[must_use]
    pub fn is_increment(&self) -> bool {
        matches!(self, Mutation::Increment { .. })
    }

    #[must_use]
    pub fn as_step(&self) -> Option<&Step> {
        if let Mutation::Step(step) = self { Some(step) } else { None }
    }

    /// Whether a successful response has the key's values.
    #[must_use]
    pub fn returns_values(&self) -> bool {
        *self == Mutation::Fetch || matches!(self.as_step(), Some(Step::Lock { basis: Basis::Current, .. }))
    }

    /// Whether this ends a transaction's lock. That may fail only for lack of a quorum, or the lock would stay for ever.
    #[must_use]
    pub fn is_release(&self) -> bool {
        matches!(self.as_step(), Some(Step::Release { .. }))
    }

    /// Whether the request is part of an atomic update, or takes a transaction's lock.
    #[must_use]
    pub fn is_atomic(&self) -> bool {
        matches!(self, Mutation::Fetch | Mutation::Replace(_))
            || matches!(self.as_step(), Some(Step::Lock { .. }))
    }

    /// The request, if this is a step of an atomic update.
    #[must_use]
    pub fn as_replace(&self) -> Option<&Replace> {
        if let Mutation::Replace(replace) = self { Some(replace) } else { None }
    }

    #[must_use]
    pub fn as_map_edit(&self) -> Option<&MapEdit> {
        if let Mutation::Map(edit) = self { Some(edit) } else { None }
    }

    /// The size of the value, or of all items of a whole map.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        let items = self.as_map_edit().map_or(0, |edit| edit.items().iter().map(Item::size).sum());
        self.value().map_or(items, Bytes::len)
    }

    /// Whether this is an unconditional step of an atomic update.
    #[must_use]
    pub fn is_overwrite(&self) -> bool {
        self.as_replace().is_some_and(|replace| replace.expected == Expected::Anything)
    }

    /// Whether the write bypasses throttling and admission control. Lease renewals are compare-and-sets, and
    /// must not queue behind other writes. Nor must a transaction that holds locks, for which those may be waiting.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        match self.as_step() {
            Some(step) => !matches!(step, Step::Lock { primary: None, .. }),
            None => matches!(self, Mutation::PutIf { .. } | Mutation::DeleteIf { .. }),
        }
    }
}
