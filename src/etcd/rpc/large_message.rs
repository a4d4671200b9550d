//! The pause of a stream while it sends a large message. The next one would keep its memory for as long as a slow client takes.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct LargeMessage {
    is_being_sent: AtomicBool,
    sent: Notify,
}

impl LargeMessage {
    pub(crate) fn set_being_sent(&self, is_being_sent: bool) {
        if self.is_being_sent.swap(is_being_sent, Ordering::AcqRel) {
            self.sent.notify_one();
        }
    }

    pub(crate) async fn until_sent(&self) {
        while self.is_being_sent.load(Ordering::Acquire) {
            self.sent.notified().await;
        }
    }
}
