//! Runs the background tasks of a node. A task is a step that is repeated: the runner pauses, stops it, and reports failures.

use std::{
    collections::BTreeMap,
    error::Error,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use prkdb_driver::signal::lock;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::{
    Node,
    wake::{Wake, Wakeups},
};

/// A task whose steps have failed for this long gets a warning, and a reason in `status`.
const FAILING_TIME: Duration = Duration::from_secs(30);

/// When the next step of a task is due.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Next {
    /// After the pause of the task.
    Pause,
    /// At the next wake-up, but not before the end of the pause. The task has no work that time alone advances.
    Change,
    After(Duration),
    Never,
}

impl Next {
    /// Returns [`Next::Pause`] for a task that has work, and else [`Next::Change`].
    pub(crate) fn pause_if(has_work: bool) -> Self {
        if has_work { Self::Pause } else { Self::Change }
    }

    /// Waits until the step is due.
    pub(crate) async fn due(self, pause: Duration, wakeups: &mut Wakeups) {
        match self {
            Self::Pause => sleep(pause).await,
            Self::Change => wakeups.wait(pause).await,
            Self::After(pause) => sleep(pause).await,
            Self::Never => std::future::pending().await,
        }
    }
}

/// The result of a step. After a failure, the next one is due after the pause of the task.
pub(crate) type Step = Result<Next, Box<dyn Error + Send + Sync>>;

/// How a task is run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Task {
    /// Completes "cannot" in the log and in `status`.
    name: &'static str,
    pause: Duration,
    is_delayed: bool,
    is_cancellable: bool,
}

impl Task {
    /// Returns a task whose first step is due at once. A stop waits for the step in progress.
    pub(crate) fn new(name: &'static str, pause: Duration) -> Self {
        Self { name, pause, is_delayed: false, is_cancellable: false }
    }

    /// Pauses before the first step, too.
    pub(crate) fn delayed(self) -> Self {
        Self { is_delayed: true, ..self }
    }

    /// Lets a stop cancel the step in progress.
    pub(crate) fn cancellable(self) -> Self {
        Self { is_cancellable: true, ..self }
    }
}

/// The running tasks of an owner, which is a node except in tests.
pub(crate) struct Tasks<O = Node> {
    pub(crate) owner: Arc<O>,
    failures: Arc<Failures>,
    wake: Wake,
    stop: CancellationToken,
    running: Vec<JoinHandle<()>>,
}

impl<O: Send + Sync + 'static> Tasks<O> {
    pub(crate) fn new(owner: Arc<O>, failures: Arc<Failures>, wake: Wake) -> Self {
        Self { owner, failures, wake, stop: CancellationToken::new(), running: Vec::new() }
    }

    /// Repeats a step until the stop. `state` is what one step leaves to the next.
    pub(crate) fn repeat<S: Send + 'static>(
        &mut self,
        task: Task,
        mut state: S,
        step: for<'a> fn(&'a Arc<O>, &'a mut S) -> BoxFuture<'a, Step>,
    ) {
        let (failures, mut wakeups) = (Arc::clone(&self.failures), self.wake.subscribe());
        self.spawn(move |owner, stop| async move {
            let mut next = task.is_delayed.then_some(Next::Pause);
            while !stop.is_cancelled() {
                if let Some(next) = next
                    && stop.run_until_cancelled(next.due(task.pause, &mut wakeups)).await.is_none()
                {
                    return;
                }
                let stepping = step(&owner, &mut state);
                let ended = if task.is_cancellable {
                    stop.run_until_cancelled(stepping).await
                } else {
                    Some(stepping.await)
                };
                let Some(result) = ended else { return };
                failures.note(task.name, None, &result);
                next = Some(result.unwrap_or(Next::Pause));
            }
        });
    }

    /// Starts a task that has a loop of its own, because it runs several steps at once or stops in its own way.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        task: impl FnOnce(Arc<O>, CancellationToken) -> F,
    ) {
        self.running.push(tokio::spawn(task(Arc::clone(&self.owner), self.stop.clone())));
    }

    /// Stops all tasks, and waits for them in the order of their start.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        for task in self.running {
            // A panic of the task has ended the process already.
            let _ended = task.await;
        }
    }
}

/// The tasks whose last step failed, by name and shard.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<BTreeMap<(&'static str, Option<u32>), Streak>>);

#[derive(Debug)]
struct Streak {
    since: Instant,
    /// The last failure, once the streak has lasted for [`FAILING_TIME`].
    lasting: Option<String>,
}

impl Failures {
    /// Notes and logs the result of a step.
    pub(crate) fn note(&self, task: &'static str, shard: Option<u32>, result: &Step) {
        let mut streaks = lock(&self.0);
        let Err(failure) = result else {
            if streaks.remove(&(task, shard)).is_some_and(|streak| streak.lasting.is_some()) {
                info!(task, shard, "a task does not fail any more");
            }
            return;
        };
        let begin = || Streak { since: Instant::now(), lasting: None };
        let streak = streaks.entry((task, shard)).or_insert_with(begin);
        let has_lasted = streak.since.elapsed() >= FAILING_TIME;
        if has_lasted && streak.lasting.replace(failure.to_string()).is_none() {
            warn!(shard, %failure, "cannot {task} for {FAILING_TIME:?}; will retry");
        } else {
            debug!(shard, %failure, "cannot {task}; will retry");
        }
    }

    /// Returns the name, the shard and the last failure of each task that keeps failing.
    pub(crate) fn lasting(&self) -> Vec<(&'static str, Option<u32>, String)> {
        let streaks = lock(&self.0);
        let all = streaks.iter();
        all.filter_map(|((task, shard), it)| Some((*task, *shard, it.lasting.clone()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Counts a step; returns its number.
    fn count(steps: &AtomicU32) -> u32 {
        steps.fetch_add(1, Relaxed) + 1
    }

    fn tasks() -> Tasks<AtomicU32> {
        Tasks::new(Arc::default(), Arc::default(), Wake::default())
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_says_when_the_next_one_is_due() {
        let mut tasks = tasks();
        tasks.repeat(Task::new("count", SECOND).delayed(), (), |steps, ()| {
            Box::pin(async {
                Ok(match count(steps) {
                    1 => Next::Pause,
                    2 => Next::After(2 * SECOND),
                    _ => Next::Never,
                })
            })
        });
        sleep(SECOND / 2).await;
        for steps in [0, 1, 2, 2, 3, 3, 3] {
            assert_eq!(tasks.owner.load(Relaxed), steps);
            sleep(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_task_waits_for_a_wake_up_or_the_fallback() {
        let mut tasks = tasks();
        tasks.repeat(Task::new("count", SECOND / 10), (), |steps, ()| {
            count(steps);
            Box::pin(async { Ok(Next::Change) })
        });
        sleep(SECOND * 3 / 2).await;
        assert_eq!(tasks.owner.load(Relaxed), 2);
        tasks.wake.all();
        sleep(SECOND / 100).await;
        assert_eq!(tasks.owner.load(Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wake_up_during_a_step_is_kept_and_does_not_shorten_the_pause() {
        let mut tasks = tasks();
        tasks.repeat(Task::new("count", SECOND / 10), tasks.wake.clone(), |steps, wake| {
            count(steps);
            wake.all();
            Box::pin(async { Ok(Next::Change) })
        });
        sleep(SECOND / 4).await;
        assert_eq!(tasks.owner.load(Relaxed), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_reported_once_it_has_lasted_and_until_a_step_succeeds() {
        let mut tasks = tasks();
        tasks.repeat(Task::new("count", SECOND), (), |steps, ()| {
            Box::pin(async { if count(steps) <= 40 { Err("no".into()) } else { Ok(Next::Pause) } })
        });
        sleep(FAILING_TIME / 2).await;
        assert_eq!(tasks.failures.lasting(), []);
        sleep(20 * SECOND).await;
        assert_eq!(tasks.failures.lasting(), [("count", None, "no".to_owned())]);
        sleep(10 * SECOND).await;
        assert_eq!(tasks.failures.lasting(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_for_a_step_unless_it_is_cancellable() {
        let task = Task::new("count", SECOND);
        for (task, ended) in [(task, 1), (task.cancellable(), 0)] {
            let mut tasks = tasks();
            let steps = Arc::clone(&tasks.owner);
            tasks.repeat(task, (), |steps, ()| {
                Box::pin(async {
                    sleep(2 * SECOND).await;
                    count(steps);
                    Ok(Next::Pause)
                })
            });
            sleep(SECOND).await;
            tasks.stop().await;
            assert_eq!(steps.load(Relaxed), ended);
        }
    }
}
