//! The rest of a large response, which leaves its budget if the client reads slowly ([`super::slow_clients`]).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::AbortHandle;

use super::slow_clients::{NoRoom, Pace, SlowClients, Transfer};
use crate::memory;
use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;

/// A smaller response is not monitored. It usually fits into the buffers on its way.
pub(crate) const MAX_UNMONITORED_BYTES: usize = 64 << 10;

/// The share of a budget that a response keeps until it is sent.
pub(crate) trait ResponseMemory: Send + 'static {
    /// Returns how many others wait for that budget.
    fn waiters(&self) -> usize;
}

/// A response that is handed to its connection in slices.
pub(crate) struct Unsent {
    rest: Arc<Mutex<Rest>>,
    monitor: AbortHandle,
}

/// The response was dropped for the sake of other clients.
#[derive(derive_more::Debug, thiserror::Error)]
#[debug("{self}")]
#[error("the client reads too slowly, and others need the memory of its response")]
pub(crate) struct TooSlow;

struct Rest {
    parts: VecDeque<Bytes>,
    sent_bytes: usize,
    left_bytes: usize,
    /// `None` once the rest has stepped aside. Its only part then has a charge of its own.
    memory: Option<Box<dyn ResponseMemory>>,
}

impl Unsent {
    /// Takes over `parts` and their `memory`. `on_loss` runs if they are dropped before they are sent.
    pub(crate) fn new(
        parts: impl IntoIterator<Item = Bytes>,
        memory: impl ResponseMemory,
        slow: SlowClients,
        metrics: Arc<Metrics>,
        on_loss: impl FnOnce() + Send + 'static,
    ) -> Unsent {
        let parts = VecDeque::from_iter(parts.into_iter().filter(|part| !part.is_empty()));
        let left_bytes = parts.iter().map(Bytes::len).sum();
        let memory = Some(Box::new(memory) as Box<dyn ResponseMemory>);
        let rest = Arc::new(Mutex::new(Rest { parts, sent_bytes: 0, left_bytes, memory }));
        let (monitored, mut pace) = (Arc::downgrade(&rest), Pace::start());
        let monitor = tokio::spawn(async move {
            loop {
                pace.next_check(|| monitored.upgrade().map_or(0, |it| it.lock().sent_bytes)).await;
                let Some(rest) = monitored.upgrade() else { return };
                let mut rest = rest.lock();
                if pace.judge(&mut *rest, &slow) {
                    (rest.parts, rest.memory) = (VecDeque::new(), None);
                    metrics.limit_reached(Limit::SlowClients);
                    return on_loss();
                }
            }
        });
        Unsent { rest, monitor: monitor.abort_handle() }
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.rest.lock().left_bytes
    }

    /// Returns up to `max_bytes`, or `None` at the end. The slice keeps the whole response alive, so it must be copied promptly.
    pub(crate) fn next_slice(&mut self, max_bytes: usize) -> Result<Option<Bytes>, TooSlow> {
        let rest = &mut *self.rest.lock();
        let Some(part) = rest.parts.front_mut() else {
            return if rest.left_bytes == 0 { Ok(None) } else { Err(TooSlow) };
        };
        let slice = part.split_to(max_bytes.min(part.len()));
        if part.is_empty() {
            rest.parts.pop_front();
        }
        rest.sent_bytes += slice.len();
        rest.left_bytes -= slice.len();
        Ok(Some(slice))
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

impl Transfer for Rest {
    fn done_bytes(&self) -> usize {
        self.sent_bytes
    }

    fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// Copies the rest, because its memory may be shared with other clients, and includes what has been sent.
    fn step_aside(&mut self, slow: &SlowClients) -> Result<(), NoRoom> {
        if self.memory.is_some() {
            let charge = slow.share.try_take(self.left_bytes).ok_or(NoRoom(self.left_bytes))?;
            let copy = self.parts.make_contiguous().concat();
            (self.parts, self.memory) = ([memory::keeping(copy.into(), charge)].into(), None);
        }
        Ok(())
    }

    fn waiters(&self) -> usize {
        self.memory.as_ref().map_or(0, |memory| memory.waiters())
    }
}
