//! A deterministic executor in virtual time. Tasks run in the order in which they were woken.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::future::{Boxed, BoxedLocal};
use starling_client::platform::Platform;
use starling_core::ring::Ring;
use starling_core::time::Moment;

use super::{ClientAction, VirtualPlatform, lock};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId(u64);

/// Runs the tasks of all clients of a simulation.
#[derive(Default)]
pub(crate) struct Executor {
    tasks: BTreeMap<TaskId, (BoxedLocal<()>, Waker)>,
    last_task: u64,
    ready: Arc<Mutex<Ready>>,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Ready {
    tasks: VecDeque<TaskId>,
    /// The caller of [`Executor::poll`], until it has been woken.
    driver: Option<Waker>,
}

/// The state that the executor shares with the clients' platforms.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) now: Moment,
    /// By deadline, and then by order of creation.
    timers: BTreeMap<(Moment, u64), Waker>,
    last_timer: u64,
    pub(super) spawned: Vec<Boxed<()>>,
    pub(super) actions: Vec<ClientAction>,
    /// The rings that clients have computed.
    pub(super) rings: Vec<Arc<Ring>>,
}

impl Executor {
    /// The virtual platform for the client with this number.
    pub(crate) fn platform(&self, client: usize, is_routed: bool) -> Arc<dyn Platform> {
        Arc::new(VirtualPlatform { shared: Arc::clone(&self.shared), client, is_routed })
    }

    /// Adds a task, which starts at the next [`run`](Executor::run).
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + 'static) -> TaskId {
        self.last_task += 1;
        let id = TaskId(self.last_task);
        let waker = Waker::from(Arc::new(TaskWaker { id, ready: Arc::clone(&self.ready) }));
        waker.wake_by_ref();
        self.tasks.insert(id, (Box::pin(task), waker));
        id
    }

    pub(crate) fn is_running(&self, task: TaskId) -> bool {
        self.tasks.contains_key(&task)
    }

    /// Drops a task at the time `now`.
    pub(crate) fn cancel(&mut self, task: TaskId, now: Moment) {
        lock(&self.shared).now = now;
        self.tasks.remove(&task);
    }

    /// Advances the time, and runs tasks until all of them wait. Returns what they want done.
    pub(crate) fn run(&mut self, now: Moment) -> Vec<ClientAction> {
        loop {
            let mut shared = lock(&self.shared);
            shared.now = now;
            while let Some(timer) = shared.timers.first_entry().filter(|timer| timer.key().0 <= now) {
                timer.remove().wake();
            }
            let spawned = std::mem::take(&mut shared.spawned);
            drop(shared);
            for task in spawned {
                self.spawn(task);
            }
            let Some(id) = lock(&self.ready).tasks.pop_front() else {
                return std::mem::take(&mut lock(&self.shared).actions);
            };
            self.poll_task(id);
        }
    }

    /// Like [`run`](Executor::run), for tasks that use a real platform: polls each task that is ready once, and wakes
    /// `driver` when there are more.
    pub(crate) fn poll(&mut self, driver: &Waker) {
        let ready = Ready { tasks: VecDeque::new(), driver: Some(driver.clone()) };
        let ready = std::mem::replace(&mut *lock(&self.ready), ready);
        ready.tasks.into_iter().for_each(|id| self.poll_task(id));
    }

    fn poll_task(&mut self, id: TaskId) {
        if let Some((task, waker)) = self.tasks.get_mut(&id)
            && task.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
        {
            self.tasks.remove(&id);
        }
    }

    /// The number of tasks that have not finished.
    pub(crate) fn unfinished(&self) -> usize {
        self.tasks.len()
    }

    /// When the next timer fires.
    pub(crate) fn next_deadline(&self) -> Moment {
        lock(&self.shared).timers.first_key_value().map_or(Moment::NEVER, |((at, _), _)| *at)
    }
}

struct TaskWaker {
    id: TaskId,
    ready: Arc<Mutex<Ready>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<TaskWaker>) {
        let mut ready = lock(&self.ready);
        ready.tasks.push_back(self.id);
        if let Some(driver) = ready.driver.take() {
            driver.wake();
        }
    }
}

pub(super) struct Timer {
    shared: Arc<Mutex<Shared>>,
    key: (Moment, u64),
}

impl Timer {
    pub(super) fn new(shared: &Arc<Mutex<Shared>>, at: Moment) -> Timer {
        let last_timer = &mut lock(shared).last_timer;
        *last_timer += 1;
        Timer { shared: Arc::clone(shared), key: (at, *last_timer) }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Timer>, context: &mut Context<'_>) -> Poll<()> {
        let mut shared = lock(&self.shared);
        if shared.now >= self.key.0 {
            return Poll::Ready(());
        }
        shared.timers.insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        lock(&self.shared).timers.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    #[test]
    fn timers_fire_in_order_and_vanish_with_their_task() {
        let (mut executor, woken) = (Executor::default(), Rc::new(RefCell::new(Vec::new())));
        let tasks = [(0, 30), (1, 20), (2, 10), (3, 20)].map(|(number, at)| {
            let timer = executor.platform(number, true).sleep_until(Moment(at));
            let woken = Rc::clone(&woken);
            executor.spawn(async move {
                timer.await;
                woken.borrow_mut().push(number);
            })
        });
        executor.run(Moment(0));
        executor.cancel(tasks[2], Moment(0));
        assert_eq!(executor.next_deadline(), Moment(20));
        executor.run(Moment(29));
        assert_eq!(*woken.borrow(), [1, 3]);
        assert_eq!(tasks.map(|task| executor.is_running(task)), [true, false, false, false]);
    }
}
