//! Reads and writes from outside, which run in the task that asks.
//!
//! They need nothing of the Raft actor but its [`Context`]. The thread of consensus hears of them in groups: of writes by the
//! proposer's queue, of linearizable reads by a round, and of stale reads not at all.

use std::future::ready;
use std::sync::Arc;

use actix::{Addr, MailboxError, Message};

use super::actor::RaftActor;
use super::context::Context;
use super::{pinned, write};
use crate::actors::messages::{Read, Service, Write};
use crate::actors::storage::Ahead;
use crate::metrics::InFlight;

pub fn writes(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Write> {
    service(context, actor, async |context, message| {
        let outcome = write::write(&context, &message).await?;
        Ok(Ahead(context.log_clock.ahead_ms()).outcome(outcome))
    })
}

pub fn reads(context: &Arc<Context>, actor: &Addr<RaftActor>) -> Service<Read> {
    service(context, actor, pinned::view)
}

/// Answers for as long as the actor lives.
fn service<M, F>(
    context: &Arc<Context>,
    actor: &Addr<RaftActor>,
    answer: impl Fn(Arc<Context>, M) -> F + Copy + Send + Sync + 'static,
) -> Service<M>
where
    M: Message<Result: Send> + Send + 'static,
    F: Future<Output = M::Result> + Send + 'static,
{
    let (context, actor) = (context.clone(), actor.clone());
    Service::new(move |message| {
        if !actor.connected() {
            return Box::pin(ready(Err(MailboxError::Closed)));
        }
        let context = context.clone();
        Box::pin(async move {
            let _held = InFlight::new(&context.metrics.raft_requests);
            Ok(answer(context, message).await)
        })
    })
}
