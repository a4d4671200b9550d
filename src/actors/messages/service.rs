//! Message recipients that can bypass the actor's mailbox.

use std::sync::Arc;

use actix::{MailboxError, Message, Recipient};
use futures_util::future::BoxFuture;

use super::Origin;

/// The future response to a message, or an error if its actor has stopped.
pub(crate) type Answer<M> = BoxFuture<'static, Result<<M as Message>::Result, MailboxError>>;

/// A message sink like [`Recipient`] that may handle messages in the sender's own task. The response must therefore be
/// awaited, and dropping it cancels the work at its current point.
pub struct Service<M: Message> {
    serve: Arc<dyn Fn(M, Origin) -> Answer<M> + Send + Sync>,
}

impl<M: Message> Service<M> {
    pub fn new(serve: impl Fn(M) -> Answer<M> + Send + Sync + 'static) -> Service<M> {
        Service::with_origin(move |message, _| serve(message))
    }

    /// Creates a service that also learns the client of each request.
    pub fn with_origin(
        serve: impl Fn(M, Origin) -> Answer<M> + Send + Sync + 'static,
    ) -> Service<M> {
        Service { serve: Arc::new(serve) }
    }

    pub fn send(&self, message: M) -> Answer<M> {
        self.send_from(Origin::default(), message)
    }

    pub fn send_from(&self, origin: Origin, message: M) -> Answer<M> {
        (self.serve)(message, origin)
    }
}

impl<M: Message> Clone for Service<M> {
    fn clone(&self) -> Service<M> {
        Service { serve: self.serve.clone() }
    }
}

impl<M: Message<Result: Send> + Send + 'static> From<Recipient<M>> for Service<M> {
    fn from(recipient: Recipient<M>) -> Service<M> {
        Service::new(move |message| Box::pin(recipient.send(message)))
    }
}
