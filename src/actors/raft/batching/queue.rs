//! Commands on their way from the clients' threads to the proposer.
//!
//! A wake of another thread costs more than a command does. So a proposer that waits for several commands is woken by the last
//! of them alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::mpsc::error::{SendError, TrySendError};
use tokio::sync::{Notify, mpsc};

/// A queue for at most so many items.
pub fn bounded<T>(most: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, items) = mpsc::channel(most);
    let wanted = Arc::new(Wanted { items: AtomicUsize::new(usize::MAX), came: Notify::new() });
    (Sender { items: sender, wanted: wanted.clone() }, Receiver { items, first: None, wanted })
}

/// For how many items in the channel the receiver waits.
struct Wanted {
    items: AtomicUsize,
    came: Notify,
}

pub struct Sender<T> {
    items: mpsc::Sender<T>,
    wanted: Arc<Wanted>,
}

impl<T> Sender<T> {
    pub async fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.items.send(item).await.inspect(|()| self.wake())
    }

    /// The same, unless it would have to wait for room.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.items.try_send(item).inspect(|()| self.wake())
    }

    fn wake(&self) {
        let waiting = self.items.max_capacity() - self.items.capacity();
        if waiting >= self.wanted.items.load(Ordering::SeqCst) {
            self.wanted.came.notify_one();
        }
    }
}

pub struct Receiver<T> {
    items: mpsc::Receiver<T>,
    /// What was taken out of the channel, and still waits.
    first: Option<T>,
    wanted: Arc<Wanted>,
}

impl<T> Receiver<T> {
    pub fn waiting(&self) -> usize {
        self.items.len() + usize::from(self.first.is_some())
    }

    /// The item that is next, if one waits.
    pub fn peek(&mut self) -> Option<&T> {
        self.first = self.pop();
        self.first.as_ref()
    }

    pub fn pop(&mut self) -> Option<T> {
        self.first.take().or_else(|| self.items.try_recv().ok())
    }

    /// Waits until so many items wait. False when none will come any more, which only a wait for one item finds out.
    pub async fn wait_for(&mut self, items: usize) -> bool {
        if items <= 1 && self.first.is_none() {
            self.first = self.items.recv().await;
            return self.first.is_some();
        }
        let in_channel = items.saturating_sub(usize::from(self.first.is_some()));
        self.wanted.items.store(in_channel, Ordering::SeqCst);
        while self.items.len() < in_channel {
            self.wanted.came.notified().await;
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
    async fn the_last_of_the_items_that_are_waited_for_wakes_and_all_keep_their_order() {
        the_last_wakes(async |sender, item| sender.send(item).await.unwrap()).await;
        the_last_wakes(async |sender, item| sender.try_send(item).unwrap()).await;
    }

    async fn the_last_wakes(send: impl AsyncFn(&Sender<u32>, u32)) {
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
