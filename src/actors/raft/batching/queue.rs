//! The queue of commands from the client threads to the proposer.
//!
//! Waking another thread costs more than processing a command. A proposer that waits for several commands is therefore
//! woken only by the last of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc::error::{SendError, TrySendError};
use tokio::sync::{Notify, mpsc};

/// Creates a queue with a capacity of `capacity` items.
pub(crate) fn bounded<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, items) = mpsc::channel(capacity);
    let threshold =
        Arc::new(WakeThreshold { items: AtomicUsize::new(usize::MAX), reached: Notify::new() });
    (
        Sender { items: sender, threshold: threshold.clone() },
        Receiver { items, first: None, threshold },
    )
}

/// The number of items in the channel at which the receiver wants to be woken.
struct WakeThreshold {
    items: AtomicUsize,
    reached: Notify,
}

pub(crate) struct Sender<T> {
    items: mpsc::Sender<T>,
    threshold: Arc<WakeThreshold>,
}

impl<T> Sender<T> {
    pub(crate) async fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.items.send(item).await.inspect(|()| self.wake())
    }

    /// Like `send`, but fails instead of waiting if the queue is full.
    pub(crate) fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.items.try_send(item).inspect(|()| self.wake())
    }

    fn wake(&self) {
        let waiting = self.items.max_capacity() - self.items.capacity();
        if waiting >= self.threshold.items.load(Ordering::SeqCst) {
            self.threshold.reached.notify_one();
        }
    }
}

pub(crate) struct Receiver<T> {
    items: mpsc::Receiver<T>,
    /// An item that has been taken from the channel but not yet popped.
    first: Option<T>,
    threshold: Arc<WakeThreshold>,
}

impl<T> Receiver<T> {
    pub(crate) fn waiting(&self) -> usize {
        self.items.len() + usize::from(self.first.is_some())
    }

    /// Returns the next item without removing it.
    pub(crate) fn peek(&mut self) -> Option<&T> {
        self.first = self.pop();
        self.first.as_ref()
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        self.first.take().or_else(|| self.items.try_recv().ok())
    }

    /// Waits until `items` items are queued. Returns `false` if the queue is closed, but detects that only if `items`
    /// is at most 1.
    pub(crate) async fn wait_for(&mut self, items: usize) -> bool {
        if items <= 1 && self.first.is_none() {
            self.first = self.items.recv().await;
            return self.first.is_some();
        }
        let in_channel = items.saturating_sub(usize::from(self.first.is_some()));
        self.threshold.items.store(in_channel, Ordering::SeqCst);
        while self.items.len() < in_channel {
            self.threshold.reached.notified().await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn only_the_last_awaited_item_wakes_and_order_is_kept() {
        assert_last_item_wakes(async |sender, item| sender.send(item).await.unwrap()).await;
        assert_last_item_wakes(async |sender, item| sender.try_send(item).unwrap()).await;
    }

    async fn assert_last_item_wakes(send: impl AsyncFn(&Sender<u32>, u32)) {
        let (sender, mut receiver) = bounded(8);
        sender.send(1).await.unwrap();
        assert_eq!(receiver.peek(), Some(&1));
        {
            let wakes = Arc::<Wakes>::default();
            let waker = Waker::from(wakes.clone());
            let mut waiting = pin!(receiver.wait_for(4));
            assert_eq!(waiting.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Pending);
            for (item, woken) in [(2, 0), (3, 0), (4, 1)] {
                send(&sender, item).await;
                assert_eq!(wakes.0.load(Ordering::Relaxed), woken, "after item {item}");
            }
            assert!(waiting.await);
        }
        assert_eq!(receiver.waiting(), 4);
        assert!(std::iter::from_fn(|| receiver.pop()).eq(1..=4));
        drop(sender);
        assert!(!receiver.wait_for(1).await);
    }
}
