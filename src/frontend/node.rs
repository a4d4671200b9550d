//! Asks the node below: a message through the gateway, its answer or why there is none.
//!
//! The node promises an answer within the time a message names. Should that fail, [`GRACE`] later the
//! floor answers by itself: no request hangs, and for a write the answer is "outcome unknown", since the
//! message was delivered.
//!
//! What bounds the node's work must not depend on clients that stay. The protocol layer drops a
//! handler when its connection breaks; the question then goes on in a task of its own and keeps its
//! permit and its bytes until the node has answered.

use std::time::Duration;

use actix::prelude::*;
use scopeguard::{ScopeGuard, guard};
use tokio::time::Instant;

use super::admission::{Hold, Permit};
use super::gate::{self, Allowed};
use super::refusal::Refusal;
use super::{Frontend, trace};
use crate::actors::messages::replica::{GetLives, Lives};
use crate::actors::messages::{
    Backup, Consistency, EtcdFile, GetMembers, GetStatus, Members, Read, ReadView, RequestError,
    Status, TakeBackup, TakeEtcdFile, Watch, Watching, Write,
};
use crate::types::{Operation, Outcome, RequestId};

/// How long after its own time limit the node may still answer.
const GRACE: Duration = Duration::from_secs(1);

/// How long the node may take for what it answers from memory.
const FROM_MEMORY: Duration = Duration::from_secs(2);

/// Sends `message` and waits for its answer, `held` being kept until then.
pub async fn ask<M, T, H>(
    recipient: &Recipient<M>,
    message: M,
    timeout: Duration,
    held: H,
    lost: fn(String) -> RequestError,
) -> Result<(T, H), RequestError>
where
    M: Message<Result = Result<T, RequestError>> + Send + 'static,
    T: Send + 'static,
    H: Send + 'static,
{
    wait(recipient.send(message), timeout, held, lost).await
}

/// The same for the answer to a message that was sent.
async fn wait<T: Send + 'static, H: Send + 'static>(
    answer: impl Future<Output = Result<Result<T, RequestError>, MailboxError>> + Send + 'static,
    timeout: Duration,
    held: H,
    lost: fn(String) -> RequestError,
) -> Result<(T, H), RequestError> {
    let answer = Box::pin(tokio::time::timeout(timeout + GRACE, answer));
    let mut question = guard((answer, held), |(answer, held)| {
        // A worker that ends drops its handlers outside of its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            let _ = answer.await;
            drop(held);
        });
    });
    let answered = trace::asking(question.0.as_mut()).await;
    let (_, held) = ScopeGuard::into_inner(question);
    match answered {
        Ok(Ok(answer)) => answer.map(|answer| (answer, held)),
        Ok(Err(_)) => Err(lost("the node stopped before it answered".to_owned())),
        Err(_) => Err(lost("the node gave no answer".to_owned())),
    }
}

/// Why a question that changes nothing has no answer.
fn lost_read(reason: String) -> RequestError {
    RequestError::NotReady { reason }
}

/// Why a request that changes something has no answer: it was handed over, so it may have happened.
pub fn lost_change(reason: String) -> RequestError {
    RequestError::OutcomeUnknown { reason }
}

/// Proposes a write, at the leader if this node passes it on, and waits so long for its outcome. `hold` covers the value's bytes.
pub async fn write(
    state: &Frontend,
    mut operation: Operation,
    mut request_id: Option<RequestId>,
    forward: bool,
    timeout: Duration,
    permit: Permit,
    hold: Hold,
) -> Result<Outcome, RequestError> {
    let mut held = (permit, hold);
    loop {
        // Kept for another turn only where somebody has to sign in.
        let kept_id = (!gate::is_open(state)).then(|| request_id.clone());
        let Allowed { operation: allowed, request_id: own, epoch } =
            gate::judged(state, operation, request_id)?;
        let again = kept_id.map(|id| (allowed.clone(), id));
        let message =
            Write { operation: allowed, request_id: own, timeout, forward, trace: trace::id() };
        let (outcome, back) =
            wait(state.gateway.write.send(message), timeout, held, lost_change).await?;
        held = back;
        if outcome != Outcome::Outdated {
            return Ok(outcome);
        }
        // The rules have changed, and this node hears of it now or soon.
        let mut access = state.security.access.clone();
        let changed = tokio::time::timeout(timeout, access.wait_for(|now| now.epoch != epoch));
        let is_known = Box::pin(changed).await.is_ok_and(|it| it.is_ok());
        match again {
            Some((again, id)) if is_known => (operation, request_id) = (again.unjudged(), id),
            _ => {
                let reason = "who may do what has just changed; ask again".to_owned();
                return Err(RequestError::NotReady { reason });
            }
        }
    }
}

/// Gets a state to read from. The permit is kept until the reply is built.
pub async fn read(
    question: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(ReadView, Permit), RequestError> {
    // Judged when it is here: whatever was taken away before the read began is known then.
    let (view, permit) = read_all(question, permit, state).await?;
    Ok((gate::shown(state, view), permit))
}

/// The same with all keys, whoever asks: for replies that tell of no key, and for states that are kept for other requests.
pub async fn read_all(
    question: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(ReadView, Permit), RequestError> {
    wait(state.gateway.read.send(question), question.timeout, permit, lost_read).await
}

/// Waits until this node has applied what was acknowledged before, for somebody who has not signed in yet.
pub async fn catch_up(state: &Frontend) -> Result<(), Refusal> {
    let timeout = state.options.barrier_timeout;
    let question = Read { consistency: Consistency::Linearizable, timeout, forward: true };
    let permit = state.admission.queue_sign_in(Instant::now() + timeout).await?;
    let view = read_all(question, permit, state).await;
    Ok(view.map(drop)?)
}

/// Gets a backup to send.
pub async fn take_backup(
    of: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(Backup, Permit), RequestError> {
    let message = TakeBackup { of, trace: trace::id() };
    ask(&state.gateway.backup, message, of.timeout, permit, lost_read).await
}

/// Gets the same for an etcd.
pub async fn take_etcd_file(
    of: Read,
    permit: Permit,
    state: &Frontend,
) -> Result<(EtcdFile, Permit), RequestError> {
    let message = TakeEtcdFile { of, trace: trace::id() };
    ask(&state.gateway.etcd_file, message, of.timeout, permit, lost_read).await
}

pub async fn status(state: &Frontend) -> Result<Status, RequestError> {
    from_memory(&state.gateway.status, GetStatus).await
}

/// The members as this node has them: none while it takes no part in its cluster.
pub async fn members(state: &Frontend) -> Result<Members, RequestError> {
    from_memory(&state.gateway.members, GetMembers).await
}

/// Begins a watch.
pub async fn watch(question: Watch, state: &Frontend) -> Result<Watching, RequestError> {
    gate::check_read(state, &question.range)?;
    from_memory(&state.gateway.watch, question).await?
}

/// Which revisions are of this node's past, where each node counts its own.
pub async fn lives(state: &Frontend) -> Result<Option<Lives>, RequestError> {
    let Some(replicas) = &state.gateway.replica else { return Ok(None) };
    from_memory(&replicas.lives, GetLives).await?.map(Some)
}

async fn from_memory<M>(recipient: &Recipient<M>, message: M) -> Result<M::Result, RequestError>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    match trace::asking(tokio::time::timeout(FROM_MEMORY, recipient.send(message))).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(_)) => Err(lost_read("the node is closing".to_owned())),
        Err(_) => Err(lost_read("the node gave no answer".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_question_that_outlives_its_runtime_gives_back_what_it_holds() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let (runtime, held) = (runtime.expect("a runtime"), Arc::new(()));
        let mut question = Box::pin(wait::<(), _>(pending(), GRACE, held.clone(), lost_read));
        runtime.block_on(async { assert!(question.as_mut().now_or_never().is_none()) });
        assert_eq!(Arc::strong_count(&held), 2);
        drop(question);
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
