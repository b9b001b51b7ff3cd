//! Limits the bytes of a node's large replies, from the start of each read until the client has acknowledged its reply.
//!
//! A read that does not fit waits here, before the node has seen it, so it takes neither memory nor CPU time. The
//! client that uses the least of the budget goes next. Small replies are not counted, and never wait.
//!
//! A direct read of several keys never waits either. Its large keys that do not fit are left for later.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::client::{DirectRead, KeyRequest, NodeRequest, ReadMode, Request};
use starling_core::wire::direct_read::Skipped;
use starling_core::wire::frame::LARGE_BYTES;

use crate::input::Input;

pub const SMALL_REPLY_BYTES_MAX: usize = 4 << 10;

/// A client may always use this much, so that its reads of moderate size never depend on other clients, dead or alive.
const CLIENT_BYTES_MIN: usize = 256 << 10;

/// The second half is only for clients that use none of it.
const TOTAL_BYTES_MAX: usize = 64 << 20;

/// Twice QUIC's send window, which is enough to keep a connection busy.
const CLIENT_BYTES_MAX: usize = 8 << 20;

/// A client may use as much as it has acknowledged within this time. More would only queue up on its link.
const WINDOW_INTERVAL: Duration = Duration::from_millis(250);

/// Further reads of a client are shed.
const CLIENT_WAITING_MAX: usize = 4_096;

/// A direct read has no deadline, but its client has asked a coordinator by this time.
const DIRECT_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often to look for reads whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub struct ReplyBudget {
    /// The clients that use some of the budget, or wait for it.
    clients: BTreeMap<SessionId, Share>,
    bytes: usize,
    shed: Vec<Input>,
    swept_at: Moment,
}

#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    /// The expected size of each read in progress, by request id.
    reserved: BTreeMap<u64, usize>,
    waiting: VecDeque<Waiting>,
    /// The time and size of the acknowledgements within the last [`WINDOW_INTERVAL`], and their total.
    acknowledged: VecDeque<(Moment, usize)>,
    window: usize,
}

#[derive(Debug)]
struct Waiting {
    input: Input,
    id: u64,
    bytes: usize,
    since: Moment,
    deadline: Moment,
}

impl Share {
    fn has_room(&self, total_bytes: usize) -> bool {
        let total_max = if self.bytes == 0 { TOTAL_BYTES_MAX } else { TOTAL_BYTES_MAX / 2 };
        self.bytes < CLIENT_BYTES_MAX && total_bytes < total_max
    }

    /// Whether the oldest waiting read may start.
    fn is_ready(&self, total_bytes: usize) -> bool {
        self.waiting.front().is_some_and(|next| self.may_start(next.bytes, total_bytes))
    }

    fn may_start(&self, bytes: usize, total_bytes: usize) -> bool {
        let is_guaranteed = self.bytes + bytes <= CLIENT_BYTES_MIN;
        planted!(DeadClientsHoldTheBudget => let is_guaranteed = false);
        let fits_link = self.bytes <= self.window;
        planted!(DeadClientsHoldTheBudget | LateRepliesSent => let fits_link = true);
        is_guaranteed || fits_link && self.has_room(total_bytes)
    }

    fn shrink_window(&mut self, now: Moment) {
        while let Some((_, bytes)) =
            self.acknowledged.pop_front_if(|(at, _)| now.since(*at) > WINDOW_INTERVAL)
        {
            self.window -= bytes;
        }
    }
}

impl ReplyBudget {
    /// Returns the input, unless it is a large read that has yet to come out of [`next`](ReplyBudget::next).
    pub fn admit(
        &mut self,
        mut input: Input,
        record_bytes: impl Fn(&Bytes) -> usize,
        now: Moment,
    ) -> Option<Input> {
        let Input::Client { session, id, deadline_ms, ref mut request } = input else { return Some(input) };
        let timeout = Duration::from_millis(deadline_ms.into());
        let (bytes, timeout) = match request {
            Request::Key(KeyRequest::Read(read)) if read.mode != ReadMode::Context => {
                (record_bytes(&read.key), timeout)
            }
            Request::Node(NodeRequest::DirectRead(read)) if read.wants_values => match read.lone_key() {
                Some(key) => (record_bytes(key), DIRECT_WAIT_MAX),
                None => {
                    self.reserve_for_vector(session, id, read, record_bytes);
                    return Some(input);
                }
            },
            Request::Key(KeyRequest::Write(write)) if write.mutation.returns_values() => {
                (record_bytes(&write.key), timeout)
            }
            _ => return Some(input),
        };
        if bytes <= SMALL_REPLY_BYTES_MAX {
            return Some(input);
        }
        let share = self.clients.entry(session).or_default();
        if share.reserved.contains_key(&id) {
            return Some(input);
        }
        if share.waiting.len() < CLIENT_WAITING_MAX {
            // The other half of the time is for the reply.
            let deadline = now + timeout / 2;
            planted!(LateRepliesSent => let deadline = now + timeout);
            share.waiting.push_back(Waiting { input, id, bytes, since: now, deadline });
        } else {
            self.shed.push(input);
        }
        None
    }

    fn reserve_for_vector(
        &mut self,
        session: SessionId,
        id: u64,
        read: &mut DirectRead,
        record_bytes: impl Fn(&Bytes) -> usize,
    ) {
        read.skip(Skipped::Later, |key| {
            let bytes = record_bytes(key);
            if bytes <= SMALL_REPLY_BYTES_MAX {
                return false;
            }
            let share = self.clients.entry(session).or_default();
            let fits = bytes <= LARGE_BYTES && share.waiting.is_empty() && share.may_start(bytes, self.bytes);
            if fits {
                *share.reserved.entry(id).or_default() += bytes;
                (share.bytes, self.bytes) = (share.bytes + bytes, self.bytes + bytes);
            }
            !fits
        });
    }

    /// Reserves room for the next read that fits, and returns it.
    pub fn next(&mut self, now: Moment) -> Option<Input> {
        loop {
            let ready = self.clients.values_mut().filter(|share| share.is_ready(self.bytes));
            let share = ready.min_by_key(|share| (share.bytes, share.waiting[0].since))?;
            let Waiting { mut input, id, bytes, since, deadline } = share.waiting.pop_front()?;
            if now < deadline {
                *share.reserved.entry(id).or_default() += bytes;
                (share.bytes, self.bytes) = (share.bytes + bytes, self.bytes + bytes);
                input.account_for_wait(now.since(since));
                return Some(input);
            }
            self.shed.push(input);
        }
    }

    /// The reads that are waiting for room.
    pub fn waiting(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.clients
            .iter()
            .flat_map(|(session, share)| share.waiting.iter().map(|waiting| (*session, waiting.id)))
    }

    /// Returns the reads that found no room before their deadline. The node must not see them.
    pub fn take_shed(&mut self, now: Moment) -> Vec<Input> {
        if now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.swept_at = now;
            self.clients.retain(|_, share| {
                while let Some(late) = share.waiting.pop_front_if(|waiting| now >= waiting.deadline) {
                    self.shed.push(late.input);
                }
                share.shrink_window(now);
                share.bytes > 0 || share.window > 0 || !share.waiting.is_empty()
            });
        }
        std::mem::take(&mut self.shed)
    }

    /// Ends a request's reservation, and returns whether there is room for a large reply to it. A read has no
    /// reservation if its size was unknown, for example because it was forwarded.
    pub fn on_reply(&mut self, session: SessionId, id: u64) -> bool {
        let Some(share) = self.clients.get_mut(&session) else { return self.bytes < TOTAL_BYTES_MAX };
        let Some(bytes) = share.reserved.remove(&id) else { return share.has_room(self.bytes) };
        self.release(session, bytes);
        true
    }

    pub fn charge(&mut self, session: SessionId, bytes: usize) {
        self.clients.entry(session).or_default().bytes += bytes;
        self.bytes += bytes;
    }

    /// The client has acknowledged a reply of this size, or its connection has ended.
    pub fn on_acknowledged(&mut self, session: SessionId, bytes: usize, now: Moment) {
        self.release(session, bytes);
        if let Some(share) = self.clients.get_mut(&session) {
            share.acknowledged.push_back((now, bytes));
            share.window += bytes;
        }
    }

    fn release(&mut self, session: SessionId, bytes: usize) {
        let Some(share) = self.clients.get_mut(&session) else { return };
        let bytes = bytes.min(share.bytes);
        (share.bytes, self.bytes) = (share.bytes - bytes, self.bytes - bytes);
    }

    pub fn close_session(&mut self, session: SessionId) {
        let share = self.clients.remove(&session).unwrap_or_default();
        self.bytes -= share.bytes;
        // Every request needs a response, or it would count as in flight for ever.
        self.shed.extend(share.waiting.into_iter().map(|waiting| waiting.input));
    }
}

#[cfg(test)]
mod tests {
    use starling_core::wire::client::{Level, Read};

    use super::*;

    const MIB: usize = 1 << 20;
    const START: Moment = Moment(0);

    fn read(session: u64, id: u64) -> Input {
        let request = Request::from(Read::new("k".into(), Level::One));
        Input::Client { session: SessionId(session), id, deadline_ms: 500, request }
    }

    /// Sends 100 reads of 1 MiB from a client on a fast link, and returns how many of them start.
    fn flood(budget: &mut ReplyBudget, session: u64) -> usize {
        budget.charge(SessionId(session), 8 * MIB);
        budget.on_acknowledged(SessionId(session), 8 * MIB, START);
        (0..100).for_each(|id| assert_eq!(budget.admit(read(session, id), |_| MIB, START), None));
        std::iter::from_fn(|| budget.next(START)).count()
    }

    #[test]
    fn client_that_uses_the_least_goes_next_and_small_reads_never_wait() {
        let mut budget = ReplyBudget::default();
        let started = Vec::from_iter((0..37).map(|session| flood(&mut budget, session)));
        assert_eq!(started, [&[8; 4][..], &[1; 32], &[0]].concat());
        assert_eq!(budget.admit(read(0, 100), |_| 100, START), Some(read(0, 100)));
        assert!(!budget.on_reply(SessionId(0), 100) && budget.on_reply(SessionId(0), 0));
        budget.charge(SessionId(0), MIB);
        assert_eq!(budget.next(START), None);
        budget.release(SessionId(0), MIB);
        assert_eq!([budget.next(START), budget.next(START)], [Some(read(36, 0)), None]);
    }

    #[test]
    fn full_budget_still_admits_reads_of_moderate_size() {
        let mut budget = ReplyBudget::default();
        (0..40).for_each(|session| _ = flood(&mut budget, session));
        (0..9).for_each(|id| _ = budget.admit(read(40, id), |_| CLIENT_BYTES_MIN / 8, START));
        assert_eq!(std::iter::from_fn(|| budget.next(START)).count(), 8);
    }

    #[test]
    fn vector_reserves_room_for_its_large_keys_and_never_waits() {
        let skipped = |budget: &mut ReplyBudget| {
            let read = DirectRead::new(["100", "20000", "40000"].map(Bytes::from), true, true);
            let request = Request::from(read);
            let input = Input::Client { session: SessionId(1), id: 500, deadline_ms: 500, request };
            let admitted = budget.admit(input, |key| str::from_utf8(key).unwrap().parse().unwrap(), START);
            let Some(Input::Client { request: Request::Node(NodeRequest::DirectRead(read)), .. }) = admitted
            else {
                panic!()
            };
            Vec::from_iter(read.keys.iter().map(|asked| asked.skipped))
        };
        let mut budget = ReplyBudget::default();
        assert_eq!(skipped(&mut budget), [None, None, Some(Skipped::Later)]);
        assert_eq!((budget.bytes, budget.on_reply(SessionId(1), 500), budget.bytes), (20_000, true, 0));
        flood(&mut budget, 1);
        assert_eq!(skipped(&mut budget), [None, Some(Skipped::Later), Some(Skipped::Later)]);
    }

    #[test]
    fn late_reads_are_shed_and_a_closed_session_frees_its_share() {
        let mut budget = ReplyBudget::default();
        flood(&mut budget, 1);
        assert_eq!(budget.take_shed(START + Duration::from_millis(250)).len(), 92);
        budget.close_session(SessionId(1));
        budget.release(SessionId(1), MIB);
        assert_eq!((budget.bytes, budget.clients.len()), (0, 0));
    }
}
