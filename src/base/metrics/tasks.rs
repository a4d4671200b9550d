//! The progress of a node's long background work, for the health report.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::Metrics;
use crate::api::health::RunningTask;
use crate::sync::Mutex;

/// A task is reported once it has run this long. The short ones interest nobody, and an estimate needs a sample.
const MIN_REPORTED_TIME: Duration = Duration::from_secs(5);

/// The kind of a task. Its text is its name in snake case, and docs/HEALTH.md lists them.
#[derive(Clone, Copy, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TaskKind {
    Scrub,
    SnapshotTransfer,
    EtcdSnapshotSort,
    EtcdSnapshot,
    Hash,
    BackupUpload,
    BackupVerification,
    OrphanSearch,
    ReplicaComparison,
}

/// A running task. It is reported until it is dropped.
pub struct Task(Arc<TaskState>);

struct TaskState {
    kind: TaskKind,
    started: Instant,
    /// The work that was done before `started`, by a task that this one continues.
    resumed_at: u64,
    done: AtomicU64,
    total: AtomicU64,
}

#[derive(Default)]
pub(super) struct Tasks(Mutex<Vec<Weak<TaskState>>>);

impl Task {
    /// Records the progress, in any unit. The total may be an estimate, or `u64::MAX` if it is unknown.
    pub fn set(&self, done: u64, total: u64) {
        self.0.done.store(done, Ordering::Relaxed);
        self.0.total.store(total, Ordering::Relaxed);
    }
}

impl TaskState {
    fn report(&self, now: Instant) -> Option<RunningTask> {
        let elapsed =
            now.checked_duration_since(self.started).filter(|it| *it >= MIN_REPORTED_TIME)?;
        let [done, total] = [&self.done, &self.total].map(|it| it.load(Ordering::Relaxed));
        // A task that runs is not complete, whatever the estimate of its total says.
        let percent = (done.saturating_mul(100) / total.max(1)).min(99) as u8;
        let seconds_left =
            (done > self.resumed_at && done < total && total != u64::MAX).then(|| {
                let pace = elapsed.as_secs_f64() / (done - self.resumed_at) as f64;
                (pace * (total - done) as f64).ceil() as u64
            });
        Some(RunningTask::new(self.kind.into(), percent, seconds_left))
    }
}

impl Metrics {
    /// Registers a task that has `done` of its work behind it.
    pub fn begin_task(&self, kind: TaskKind, done: u64, now: Instant) -> Task {
        let state = TaskState {
            kind,
            started: now,
            resumed_at: done,
            done: done.into(),
            total: u64::MAX.into(),
        };
        let (task, mut tasks) = (Arc::new(state), self.tasks.0.lock());
        tasks.retain(|other| other.strong_count() > 0);
        tasks.push(Arc::downgrade(&task));
        Task(task)
    }

    pub fn running_tasks(&self, now: Instant) -> Vec<RunningTask> {
        self.tasks.0.lock().iter().filter_map(|task| task.upgrade()?.report(now)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "only the differences of the times matter")]
    fn estimate_counts_only_the_work_since_the_task_was_resumed() {
        let (metrics, start) = (Metrics::new("test"), Instant::now());
        let after = |seconds| metrics.running_tasks(start + Duration::from_secs(seconds));
        let task = metrics.begin_task(TaskKind::Scrub, 400, start);
        task.set(400, 1_000);
        assert_eq!(after(1), []);
        assert_eq!(after(10), [RunningTask::new("scrub", 40, None)]);
        task.set(500, 1_000);
        assert_eq!(after(10), [RunningTask::new("scrub", 50, Some(50))]);
        task.set(1_100, 1_000);
        assert_eq!(after(60), [RunningTask::new("scrub", 99, None)]);
        drop(task);
        assert_eq!(after(60), []);
    }
}
