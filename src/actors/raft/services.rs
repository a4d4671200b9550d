//! The entry points for client reads and writes, which run in the caller's task.
//!
//! They need only the Raft actor's [`Context`], not its mailbox. The consensus thread sees them in batches: writes
//! through the proposer's queue and linearizable reads through read index rounds. Stale reads do not involve it at all.

use std::future::ready;
use std::sync::Arc;

use actix::{Addr, MailboxError, Message};
use tokio::time::Instant;

use super::actor::RaftActor;
use super::context::Context;
use super::read::read;
use super::{pinned, write};
use crate::actors::messages::{Consistency, Origin, Read, RequestError, Service, Write};
use crate::actors::storage::ClockOffset;
use crate::metrics::InFlight;

pub(crate) fn writes(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Write> {
    service(context, actor, async |context, message: Write, origin| {
        let deadline = Instant::now() + message.timeout;
        let outcome = write::write(&context, origin, &message).await?;
        if !ClockOffset::applies_to(&outcome) {
            return Ok(outcome);
        }
        if context.may_lack_clock_offset() {
            Box::pin(await_clock_offset(&context, deadline)).await?;
        }
        Ok(context.clock_offset().outcome(outcome))
    })
}

pub(crate) fn reads(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Read> {
    service(context, actor, |context, message, _| pinned::view(context, message))
}

/// Waits until a joining or restarted node has the cluster's state. It can forward a write earlier, but not convert the deadlines in the outcome.
async fn await_clock_offset(context: &Context, deadline: Instant) -> Result<(), RequestError> {
    let timeout = deadline.saturating_duration_since(Instant::now());
    let query = Read { consistency: Consistency::Linearizable, timeout, forward: true };
    read(context, query).await.map(drop).map_err(|error| RequestError::OutcomeUnknown {
        reason: format!("this node is still catching up, and cannot report the result: {error}"),
    })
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
