//! The set of ready watches. Each watch has its own waker, so the cost of an event does not depend on how many other
//! watches the stream has.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use crate::sync::Mutex;

/// The IDs of the watches that were woken.
#[derive(Default)]
pub(crate) struct ReadySet(Mutex<State>);

#[derive(Default)]
struct State {
    ids: BTreeSet<i64>,
    /// The task that serves the stream.
    task: Option<Waker>,
}

struct WatchWaker {
    id: i64,
    ready: Arc<ReadySet>,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        let mut state = self.ready.0.lock();
        state.ids.insert(self.id);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl ReadySet {
    /// Returns the waker for the watch with this ID.
    pub(crate) fn waker(self: &Arc<Self>, id: i64) -> Waker {
        Arc::new(WatchWaker { id, ready: self.clone() }).into()
    }

    /// Returns the watches that were woken since the last call.
    pub(crate) fn take(&self) -> BTreeSet<i64> {
        std::mem::take(&mut self.0.lock().ids)
    }

    /// Registers the current task to be woken as soon as any watch is ready. Does not block.
    pub(crate) fn wait(&self, cx: &mut Context<'_>) {
        let mut state = self.0.lock();
        if state.ids.is_empty() {
            state.task = Some(cx.waker().clone());
        } else {
            cx.waker().wake_by_ref();
        }
    }
}
