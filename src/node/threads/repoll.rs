//! Keeps the tasks of gRPC calls from waking idle threads.
//!
//! hyper's task for a call wakes itself with each message that it sends. tokio takes such a task for a busy one, and wakes
//! another thread to share the work, which finds none. So a task that was woken while it ran is polled again at once.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

/// A task that is still woken after this many polls in a row is busy indeed, and yields.
const POLLS_MAX: usize = 2;

const WAITING: u8 = 0;
const RUNNING: u8 = 1;
/// A bit that each wake-up sets.
const WOKEN: u8 = 2;

/// Starts the tasks of an outgoing connection on a runtime.
#[derive(Clone, Debug)]
pub(crate) struct ClientTasks(pub(crate) tokio::runtime::Handle);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for ClientTasks {
    fn execute(&self, task: F) {
        self.0.spawn(polled_again(Arc::default(), task));
    }
}

/// The wake-ups of one task.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wakes {
    /// Returns whether the task has been woken, and is waiting for a thread.
    pub(crate) fn is_runnable(&self) -> bool {
        self.state.load(Ordering::Acquire) == WOKEN
    }
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) == WAITING {
            self.task.wake();
        }
    }
}

pub(crate) async fn polled_again(wakes: Arc<Wakes>, future: impl Future<Output = ()>) {
    let mut future = pin!(future);
    let waker = Waker::from(Arc::clone(&wakes));
    poll_fn(|context| {
        wakes.task.register(context.waker());
        for _ in 0..POLLS_MAX {
            wakes.state.swap(RUNNING, Ordering::AcqRel);
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            if wakes.state.swap(WAITING, Ordering::AcqRel) == RUNNING {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, sync::atomic::AtomicUsize};

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_wake_up_leads_to_a_poll_and_only_a_busy_task_yields() {
        for (own_wakes, polls, yields) in [(0, 1, 0), (1, 2, 0), (9, POLLS_MAX, 1)] {
            let wakers = RefCell::new(Vec::new());
            let mut task = pin!(polled_again(
                Arc::default(),
                poll_fn(|context| {
                    if wakers.borrow().len() < own_wakes {
                        context.waker().wake_by_ref();
                    }
                    wakers.borrow_mut().push(context.waker().clone());
                    Poll::Pending
                })
            ));
            let counter = Arc::new(Counter::default());
            let waker = Waker::from(Arc::clone(&counter));
            let woken = || counter.0.swap(0, Ordering::Relaxed);
            assert!(task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!((wakers.borrow().len(), woken()), (polls, yields));
            for _ in 0..2 {
                wakers.borrow()[0].wake_by_ref();
                assert_eq!(woken(), 1);
                assert!(task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
                woken();
            }
        }
    }
}
