//! The tasks of one shard's consensus. They run one at a time, and usually on the runtime of consensus.
//!
//! Waking a thread that sleeps costs more than deciding or applying a small write. While the executor is *lent*, a thread
//! that wakes these tasks may poll them itself ([`Executor::run_here`]). Each task also remains a task of the runtime,
//! which polls it after every other wake-up.
//!
//! Invariants: no two tasks of an executor are polled at once, and each wake-up is followed by a poll that begins later.

#[cfg(test)]
mod tests;

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::{future::BoxFuture, task::AtomicWaker};
use prkdb_driver::signal::lock;
use tokio::{runtime::Handle, sync::oneshot, task::JoinHandle};

/// A thread that has other work leaves the tasks to the runtime after this many polls. One write needs about five.
const POLLS_MAX: usize = 16;

thread_local! {
    /// Set while this thread has the turn of an executor.
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

struct Current {
    executor: Arc<Executor>,
    /// The tasks that this thread has woken and will poll; `None` on the runtime.
    woken: Option<VecDeque<Arc<Task>>>,
}

/// Runs the tasks of one shard's consensus.
#[derive(Debug)]
pub(crate) struct Executor {
    runtime: Handle,
    /// Held while a task is polled.
    turn: Mutex<()>,
    is_lent: AtomicBool,
}

impl Executor {
    pub(crate) fn new(runtime: Handle) -> Arc<Self> {
        Arc::new(Self { runtime, turn: Mutex::default(), is_lent: AtomicBool::new(false) })
    }

    /// Returns the executor of the task that calls.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(|current| current.as_ref().map(|it| Arc::clone(&it.executor)))
    }

    /// Starts a task. Aborting it drops the future, as with any task of the runtime.
    pub(crate) fn spawn<F>(self: &Arc<Self>, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (end, ended) = oneshot::channel();
        // Boxed first, or the block would have room for it twice.
        let future = Box::pin(future);
        let owner = Owner(Arc::new(Task {
            executor: Arc::clone(self),
            future: Mutex::new(Some(Box::pin(async move { drop(end.send(future.await)) }))),
            on_runtime: AtomicWaker::new(),
        }));
        self.runtime.spawn(async move {
            poll_fn(|context| owner.poll(context)).await;
            ended.await.expect("a task that ends has sent its output")
        })
    }

    /// Sets whether other threads may poll the tasks. Lend it only while no task reads the disk or works for long.
    pub(crate) fn lend(&self, is_lent: bool) {
        self.is_lent.store(is_lent, Ordering::Relaxed);
    }

    /// Calls `wake`. If the executor is lent and idle, this thread then polls the tasks that the call has woken, and those
    /// that they wake. The caller must hold no lock that a task takes.
    pub(crate) fn run_here(self: &Arc<Self>, wake: impl FnOnce()) {
        let may = self.is_lent.load(Ordering::Relaxed) && CURRENT.with_borrow(Option::is_none);
        let Some(held) = may.then(|| self.turn.try_lock().ok()).flatten() else { return wake() };
        let _turn = Turn::begin(self, held, Some(VecDeque::new()));
        wake();
        // New timers and tasks belong to the runtime of consensus.
        let _entered = self.runtime.enter();
        let next = || CURRENT.with_borrow_mut(|it| it.as_mut()?.woken.as_mut()?.pop_front());
        for task in std::iter::from_fn(next).take(POLLS_MAX) {
            if task.poll().is_ready() {
                task.on_runtime.wake();
            }
        }
    }
}

/// The right of this thread to poll the tasks of an executor.
struct Turn<'a> {
    held: Option<MutexGuard<'a, ()>>,
}

impl<'a> Turn<'a> {
    fn begin(
        executor: &Arc<Executor>,
        held: MutexGuard<'a, ()>,
        woken: Option<VecDeque<Arc<Task>>>,
    ) -> Self {
        let earlier = CURRENT.replace(Some(Current { executor: Arc::clone(executor), woken }));
        assert!(earlier.is_none(), "a thread has one turn at a time");
        Self { held: Some(held) }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let left = CURRENT.take().and_then(|current| current.woken);
        // Release the turn first, or the runtime wakes up only to wait for it.
        drop(self.held.take());
        left.into_iter().flatten().for_each(|task| task.on_runtime.wake());
    }
}

struct Task {
    executor: Arc<Executor>,
    /// `None` once it has ended or was aborted.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    on_runtime: AtomicWaker,
}

impl Task {
    /// Polls the future. The thread must have the turn.
    fn poll(self: &Arc<Self>) -> Poll<()> {
        let waker = Waker::from(Arc::clone(self));
        let mut future = lock(&self.future);
        if let Some(running) = future.as_mut() {
            std::task::ready!(running.as_mut().poll(&mut Context::from_waker(&waker)));
        }
        *future = None;
        Poll::Ready(())
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A thread that ends may wake a task after its variables were dropped.
        let queued = CURRENT.try_with(|current| {
            let mut current = current.borrow_mut();
            let own = current.as_mut().filter(|it| Arc::ptr_eq(&it.executor, &self.executor))?;
            let woken = own.woken.as_mut()?;
            if !woken.iter().any(|task| Arc::ptr_eq(task, self)) {
                woken.push_back(Arc::clone(self));
            }
            Some(())
        });
        if queued != Ok(Some(())) {
            self.on_runtime.wake();
        }
    }
}

/// The runtime's hold on a task. Wakers may keep the task itself for longer, so this drops the future.
struct Owner(Arc<Task>);

impl Owner {
    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let Task { executor, on_runtime, .. } = &*self.0;
        on_runtime.register(context.waker());
        let _turn = Turn::begin(executor, lock(&executor.turn), None);
        self.0.poll()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let future = lock(&self.0.future).take();
        // Drop it after releasing the lock: that may call back.
        drop(future);
    }
}
