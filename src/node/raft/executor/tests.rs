//! Which thread polls the tasks of an executor, and that no wake-up is lost.

use std::{
    sync::mpsc as blocking,
    thread::{self, ThreadId},
    time::Duration,
};

use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc,
};

use super::*;

const LIMIT: Duration = Duration::from_secs(60);

fn start(threads: usize) -> (Runtime, Arc<Executor>) {
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap();
    let executor = Executor::new(runtime.handle().clone());
    (runtime, executor)
}

/// Starts tasks that pass a message from one to the next, and report their threads. Returns when all wait.
fn chain(
    executor: &Arc<Executor>,
    tasks: usize,
) -> (mpsc::UnboundedSender<()>, blocking::Receiver<ThreadId>) {
    let (first, mut messages) = mpsc::unbounded_channel();
    let (report, reports) = blocking::channel();
    for _ in 0..tasks {
        let (next, later) = mpsc::unbounded_channel();
        let (mut own, report) = (std::mem::replace(&mut messages, later), report.clone());
        executor.spawn(async move {
            report.send(thread::current().id()).unwrap();
            while own.recv().await.is_some() {
                report.send(thread::current().id()).unwrap();
                let _is_last = next.send(());
            }
        });
        reports.recv_timeout(LIMIT).unwrap();
    }
    drop(lock(&executor.turn));
    (first, reports)
}

/// Returns for each of the next reports whether this thread has made it.
fn ran_here(reports: &blocking::Receiver<ThreadId>, count: usize) -> Vec<bool> {
    (0..count).map(|_| reports.recv_timeout(LIMIT).unwrap() == thread::current().id()).collect()
}

#[test]
fn the_thread_that_wakes_tasks_polls_them_only_while_the_executor_is_lent() {
    for is_lent in [false, true] {
        let (_runtime, executor) = start(1);
        let (first, reports) = chain(&executor, 3);
        executor.lend(is_lent);
        executor.run_here(|| first.send(()).unwrap());
        assert_eq!(ran_here(&reports, 3), [is_lent; 3]);
        first.send(()).unwrap();
        assert_eq!(ran_here(&reports, 3), [false; 3]);
    }
}

#[test]
fn the_runtime_polls_what_exceeds_the_limit() {
    let (_runtime, executor) = start(1);
    let (first, reports) = chain(&executor, POLLS_MAX + 2);
    executor.lend(true);
    executor.run_here(|| first.send(()).unwrap());
    assert_eq!(ran_here(&reports, POLLS_MAX), [true; POLLS_MAX]);
    assert_eq!(ran_here(&reports, 2), [false; 2]);
}

#[test]
fn the_tasks_of_another_executor_stay_on_the_runtime() {
    let (runtime, executor) = start(1);
    let other = Executor::new(runtime.handle().clone());
    let (first, reports) = chain(&other, 1);
    executor.lend(true);
    other.lend(true);
    executor.run_here(|| other.run_here(|| first.send(()).unwrap()));
    assert_eq!(ran_here(&reports, 1), [false]);
}

#[test]
fn a_task_that_another_thread_polls_can_sleep_spawn_and_end() {
    for sleeps in [false, true] {
        let (runtime, executor) = start(1);
        let ((wake, woken), (report, reports)) = (oneshot::channel(), blocking::channel());
        let task = executor.spawn(async move {
            report.send(()).unwrap();
            woken.await.unwrap();
            let (thread, child) = (thread::current().id(), tokio::spawn(async {}));
            if sleeps {
                tokio::time::sleep(Duration::from_millis(1)).await;
                child.await.unwrap();
            }
            (thread, Executor::current().is_some())
        });
        reports.recv_timeout(LIMIT).unwrap();
        drop(lock(&executor.turn));
        executor.lend(true);
        executor.run_here(|| wake.send(()).unwrap());
        let ended = runtime.block_on(async { tokio::time::timeout(LIMIT, task).await });
        assert_eq!(ended.unwrap().unwrap(), (thread::current().id(), true));
        assert!(Executor::current().is_none());
    }
}

#[test]
fn an_aborted_task_is_dropped_although_its_waker_is_kept() {
    let (runtime, executor) = start(1);
    let (report, reports) = blocking::channel();
    let task = executor.spawn(poll_fn(move |context| {
        report.send(context.waker().clone()).unwrap();
        Poll::<()>::Pending
    }));
    let waker = reports.recv_timeout(LIMIT).unwrap();
    task.abort();
    assert!(runtime.block_on(task).unwrap_err().is_cancelled());
    assert_eq!(reports.try_recv().unwrap_err(), blocking::TryRecvError::Disconnected);
    executor.lend(true);
    executor.run_here(|| waker.wake());
}

#[test]
fn threads_that_compete_lose_no_wake_up_and_never_poll_at_once() {
    let (_runtime, executor) = start(2);
    executor.lend(true);
    let is_polled = Arc::new(AtomicBool::new(false));
    thread::scope(|scope| {
        for _ in 0..3 {
            let (ask, mut asked) = mpsc::unbounded_channel();
            let ((answer, answers), is_polled) = (blocking::channel(), Arc::clone(&is_polled));
            executor.spawn(async move {
                while asked.recv().await.is_some() {
                    let was_polled = is_polled.swap(true, Ordering::SeqCst);
                    answer.send(was_polled).unwrap();
                    (0..100).for_each(|_| std::hint::spin_loop());
                    is_polled.store(false, Ordering::SeqCst);
                }
            });
            let executor = &executor;
            scope.spawn(move || {
                for _ in 0..2000 {
                    executor.run_here(|| ask.send(()).unwrap());
                    assert_eq!(answers.recv_timeout(LIMIT), Ok(false));
                }
            });
        }
    });
}
