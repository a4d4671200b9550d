//! Where a message goes that needs no mailbox.

use std::sync::Arc;

use actix::{MailboxError, Message, Recipient};
use futures_util::future::BoxFuture;

/// The answer to a message, or that its actor has ended.
pub type Answer<M> = BoxFuture<'static, Result<<M as Message>::Result, MailboxError>>;

/// Takes messages as a [`Recipient`] does, but may carry them out in the sender's own task. So a message needs its answer to be
/// awaited, and ends where it stands when that is dropped.
pub struct Service<M: Message>(Arc<dyn Fn(M) -> Answer<M> + Send + Sync>);

impl<M: Message> Service<M> {
    pub fn new(serve: impl Fn(M) -> Answer<M> + Send + Sync + 'static) -> Service<M> {
        Service(Arc::new(serve))
    }

    pub fn send(&self, message: M) -> Answer<M> {
        (self.0)(message)
    }
}

impl<M: Message> Clone for Service<M> {
    fn clone(&self) -> Service<M> {
        Service(self.0.clone())
    }
}

impl<M: Message<Result: Send> + Send + 'static> From<Recipient<M>> for Service<M> {
    fn from(recipient: Recipient<M>) -> Service<M> {
        Service::new(move |message| Box::pin(recipient.send(message)))
    }
}
