//! The leader's side of a forwarded write.

use tokio::time::Instant;

use super::{Attempt, propose};
use crate::actors::messages::{
    ClientId, ConnectionId, NoPermit, RequestError, Ticket, Write, WritePhases, request_id_for_log,
};
use crate::actors::raft::context::Context;
use crate::actors::raft::rpc::Response;
use crate::actors::raft::tracker::ProposalTag;
use crate::knobs;
use crate::types::{Operation, since};

/// The identifiers that a follower sends with a forwarded write.
pub(crate) struct Source {
    pub connection: ConnectionId,
    /// Set if the sender tracks the write in its log.
    pub tag: Option<ProposalTag>,
    /// Set if the sender can withdraw the write.
    pub ticket: Option<Ticket>,
}

/// Handles a write forwarded by a peer. It is proposed here or refused, never forwarded again.
pub(crate) async fn serve(
    context: &Context,
    source: Source,
    write: Write,
    from: &str,
) -> Result<Response, RequestError> {
    let started = Instant::now();
    let served = propose_forwarded(context, source, &write).await;
    if log::log_enabled!(log::Level::Debug) {
        let result = match &served {
            Ok(_) => "was applied".to_owned(),
            Err(error) => format!("failed: {error}"),
        };
        log::debug!(
            "write forwarded by {from} {result} request_id={} ms={}",
            request_id_for_log(&write.trace),
            started.elapsed().as_millis()
        );
    }
    served
}

async fn propose_forwarded(
    context: &Context,
    Source { connection, tag, ticket }: Source,
    write: &Write,
) -> Result<Response, RequestError> {
    let leading_raft = || {
        let raft = context.raft()?;
        // openraft checks the term again when it appends, but would then refuse the other commands of the entry too.
        if !context.leads(&raft) || tag.is_some_and(|tag| tag.term != raft.term()) {
            let reason = "the contacted node is not the leader".into();
            return Err(RequestError::NoLeader { reason });
        }
        Ok(raft)
    };
    // The queue of a node that does not lead may be full of writes that wait for the sender.
    leading_raft()?;
    let arrived = Instant::now();
    let deadline = arrived + write.timeout;
    let user = if let Operation::Judged(authorized) = &write.operation {
        Some(authorized.caller.user.as_str())
    } else {
        None
    };
    let client = || ClientId::new(user, connection);
    let queue = &context.write_queue;
    let permit = tokio::select! {
        biased;
        permit = queue.enter(&write.operation, client, None, deadline) => permit,
        () = queue.withdrawals.wait(ticket) => {
            knobs::probe("forwarded_write_withdrawn");
            Err(NoPermit)
        }
    };
    // Nothing may wait between this check and the proposal, because the sender's next write may follow at once.
    let is_withdrawn = ticket.is_some_and(|ticket| queue.withdrawals.is_remembered(ticket));
    let _permit = permit.ok().filter(|_| !is_withdrawn).ok_or_else(|| RequestError::TimedOut {
        waiting_for: "its turn among the writes at the leader".into(),
    })?;
    let raft = leading_raft()?;
    let admission = arrived.elapsed();
    let (attempt, phases) =
        WritePhases::collect(propose(context, &raft, write, tag, deadline)).await;
    let is_slow = phases.is_some() || admission >= WritePhases::MIN_TIME;
    match attempt {
        Attempt::Done(outcome) if is_slow && context.level() >= since::WRITE_PHASES => {
            let phases = Box::new(WritePhases { admission, ..phases.unwrap_or_default() });
            Ok(Response::WrittenSlowly { outcome, phases })
        }
        Attempt::Done(outcome) => Ok(Response::Written(outcome)),
        Attempt::NotTaken { reason } => Err(RequestError::NoLeader { reason }),
        Attempt::Unknown { reason } => Err(RequestError::OutcomeUnknown { reason }),
        Attempt::Refused(error) => Err(error),
    }
}
