//! The entry points for client reads and writes, which run in the caller's task.
//!
//! They need only the Raft actor's [`Context`], not its mailbox. The consensus thread sees them in batches: writes
//! through the proposer's queue and linearizable reads through read index rounds. Stale reads do not involve it at all.

use std::future::ready;
use std::sync::Arc;

use actix::{Addr, MailboxError, Message};

use super::actor::RaftActor;
use super::context::Context;
use super::{pinned, write};
use crate::actors::messages::{Origin, Read, Service, Write};
use crate::actors::storage::ClockOffset;
use crate::metrics::InFlight;

pub fn writes(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Write> {
    service(context, actor, async |context, message, origin| {
        let outcome = write::write_from(&context, origin, &message).await?;
        Ok(ClockOffset(context.log_clock.ahead_ms()).outcome(outcome))
    })
}

pub fn reads(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Read> {
    service(context, actor, |context, message, _| pinned::view(context, message))
}

/// Creates a service that runs `handler` in the caller's task, as long as the actor is alive.
fn service<M, F>(
    context: &Arc<Context>,
    actor: &Addr<RaftActor>,
    handler: impl Fn(Arc<Context>, M, Origin) -> F + Copy + Send + Sync + 'static,
) -> Service<M>
where
    M: Message<Result: Send> + Send + 'static,
    F: Future<Output = M::Result> + Send + 'static,
{
    let (context, actor) = (context.clone(), actor.clone());
    Service::with_origin(move |message, origin| {
        if !actor.connected() {
            return Box::pin(ready(Err(MailboxError::Closed)));
        }
        let context = context.clone();
        Box::pin(async move {
            let _in_flight = InFlight::new(&context.metrics.raft_requests);
            Ok(handler(context, message, origin).await)
        })
    })
}
