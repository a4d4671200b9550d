//! Background keepalives for a lease, with a conservative local deadline.
//!
//! A keepalive is sent after a third of the TTL and retried until it succeeds. The lease is valid for at least its TTL
//! from the time the last successful keepalive was *sent*, because the servers start counting later. The holder is
//! notified a tenth of the TTL before this deadline, to allow for clock drift and to give the holder time to stop.
//!
//! Two failures cannot be detected here: a server whose clock jumps forward expires leases early, and a paused process
//! notices the expiry late. Fencing tokens protect against both (docs/RECIPES.md).

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Client;
use super::call::{Call, Lane};
use super::error::ClientError;
use super::kv::key_target;
use crate::api::write::DeletedRange;
use crate::types::{Key, LeaseId};

/// The number of keepalives per TTL.
const KEEPALIVES_PER_TTL: u32 = 3;

/// The lease is considered lost `ttl / MARGIN_DIVISOR` before it expires.
const MARGIN_DIVISOR: u32 = 10;

/// One keepalive attempt may take `ttl / ATTEMPT_DIVISOR` before the next server is tried.
const ATTEMPT_DIVISOR: u32 = 6;

/// The lower limit of the timeout of one keepalive attempt.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// The minimum interval between keepalives after a failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a lease is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLost {
    /// The lease is known to have expired or been revoked.
    #[error("the lease has expired or was revoked")]
    Ended,
    /// No keepalive succeeded in time, so the lease must be treated as expired.
    #[error("the lease may have expired: no server confirmed a keepalive in time")]
    Unconfirmed,
}

#[derive(Clone, Copy, Debug)]
enum LeaseState {
    Held { until: Instant },
    Lost(LeaseLost),
}

/// A lease that is kept alive in the background, returned by [`Client::keep_lease`].
///
/// Dropping it revokes the lease on a best-effort basis. If that fails, the lease expires after its TTL.
pub struct LeaseKeeper {
    client: Client,
    id: LeaseId,
    ttl: Duration,
    state: watch::Receiver<LeaseState>,
    task: AbortHandle,
    is_revoked: bool,
    /// The key of a lock. Deleting it also passes the lock on, so each keepalive checks it.
    lock_key: Arc<OnceLock<Key>>,
}

impl Client {
    /// Grants a lease and spawns a task that sends a keepalive every third of `ttl`.
    ///
    /// Failed keepalives are retried until the lease is considered lost, which the keeper's `lost` reports.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::lease_grant`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use conure_client::types::Condition;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Register a service instance. The key is deleted if this process stops sending keepalives.
    /// let keeper = client.keep_lease(Duration::from_secs(10)).await?;
    /// client.put_with_lease(b"services/api/1", "10.0.0.7:80", keeper.id(), Condition::None).await?;
    /// let reason = keeper.lost().await;
    /// println!("no longer registered: {reason}");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn keep_lease(&self, ttl: Duration) -> Result<LeaseKeeper, ClientError> {
        let (mut sent, granting) = (Instant::now(), self.until(self.deadline()));
        let id = granting.lease_grant(ttl).await?;
        // A failover or the wait for a connection may have used up the time.
        if sent.elapsed() > ttl / KEEPALIVES_PER_TTL {
            sent = Instant::now();
            granting.lease_keep_alive(id).await?;
        }
        let until = sent + safe_ttl(ttl);
        let (state, receiver) = watch::channel(LeaseState::Held { until });
        let (client, lock_key) = (self.unbounded(), Arc::<OnceLock<Key>>::default());
        let verified_key = lock_key.clone();
        let attempt_timeout = Some((ttl / ATTEMPT_DIVISOR).max(MIN_ATTEMPT_TIMEOUT));
        let keepalive = move || {
            let (client, key) = (client.clone(), verified_key.get().cloned());
            async move {
                client.keep_alive_with_timeout(id, attempt_timeout).await?;
                let Some(key) = key else { return Ok(()) };
                let read = Call::get(key_target(key.as_bytes()));
                client
                    .call(&Call { lane: Lane::KeepAlive, attempt_timeout, ..read })
                    .await
                    .map(drop)
            }
        };
        let task = tokio::spawn(send_keepalives(keepalive, ttl, sent, state)).abort_handle();
        let client = self.unbounded();
        Ok(LeaseKeeper { client, id, ttl, state: receiver, task, is_revoked: false, lock_key })
    }
}

impl LeaseKeeper {
    /// Treats the lease as lost once `key` is gone.
    pub(super) fn require_key(&self, key: Key) {
        self.lock_key.get_or_init(|| key);
    }

    /// Returns the id of the lease.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns the TTL that the lease was granted with.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the local time until which the lease is valid unless revoked, or `None` if it is known to be lost.
    ///
    /// The returned time may already have passed.
    pub fn held_until(&self) -> Option<Instant> {
        match *self.state.borrow() {
            LeaseState::Held { until } => Some(until),
            LeaseState::Lost(_) => None,
        }
    }

    /// Returns whether the lease is still valid according to the local clock.
    pub fn is_held(&self) -> bool {
        self.loss().is_none()
    }

    pub(super) fn loss(&self) -> Option<LeaseLost> {
        match *self.state.borrow() {
            LeaseState::Held { until } => {
                (until <= Instant::now()).then_some(LeaseLost::Unconfirmed)
            }
            LeaseState::Lost(reason) => Some(reason),
        }
    }

    /// Waits until the lease is or may be lost. If keepalives stop succeeding, this returns at least a tenth of the TTL
    /// before the lease expires.
    pub async fn lost(&self) -> LeaseLost {
        let mut state = self.state.clone();
        loop {
            let until = match *state.borrow_and_update() {
                LeaseState::Lost(reason) => return reason,
                LeaseState::Held { until } => until,
            };
            // The keepalive task reports this timeout too, but a busy runtime may poll this future first.
            match timeout_at(until, state.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return LeaseLost::Unconfirmed,
            }
        }
    }

    /// Stops the keepalives, revokes the lease and deletes its keys. Returns the number of deleted keys and the
    /// revision.
    ///
    /// # Errors
    ///
    /// Refused with `lease_not_found` if the lease has already expired or been revoked.
    pub async fn revoke(mut self) -> Result<DeletedRange, ClientError> {
        self.task.abort();
        let revoked = self.client.lease_revoke(self.id).await;
        self.is_revoked = revoked.is_ok();
        revoked
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.task.abort();
        let has_ended = matches!(*self.state.borrow(), LeaseState::Lost(LeaseLost::Ended));
        if self.is_revoked || has_ended {
            return;
        }
        if let Ok(runtime) = Handle::try_current() {
            let (client, id) = (self.client.clone(), self.id);
            // There is no caller to report a failure to, and the lease expires in any case.
            runtime.spawn(async move { drop(client.lease_revoke(id).await) });
        }
    }
}

/// Returns how long the lease is considered valid after a successful keepalive was sent.
fn safe_ttl(ttl: Duration) -> Duration {
    ttl - ttl / MARGIN_DIVISOR
}

/// Sends keepalives until the lease is lost. `last_confirmed_at` is the send time of the last successful grant or
/// keepalive.
async fn send_keepalives<F: Future<Output = Result<(), ClientError>>>(
    keepalive: impl Fn() -> F,
    ttl: Duration,
    mut last_confirmed_at: Instant,
    state: watch::Sender<LeaseState>,
) {
    loop {
        let until = last_confirmed_at + safe_ttl(ttl);
        sleep_until(last_confirmed_at + ttl / KEEPALIVES_PER_TTL).await;
        let renewal = loop {
            let sent = Instant::now();
            match timeout_at(until, keepalive()).await {
                Ok(Ok(())) => break Ok(sent),
                Ok(Err(error))
                    if error.is_code("lease_not_found") || error.is_code("key_not_found") =>
                {
                    break Err(LeaseLost::Ended);
                }
                Ok(Err(_)) if sent + RETRY_INTERVAL < until => {
                    sleep_until(sent + RETRY_INTERVAL).await
                }
                Ok(Err(_)) | Err(_) => {
                    sleep_until(until).await;
                    break Err(LeaseLost::Unconfirmed);
                }
            }
        };
        match renewal {
            Ok(sent) => {
                last_confirmed_at = sent;
                state.send_replace(LeaseState::Held { until: sent + safe_ttl(ttl) });
            }
            Err(reason) => {
                state.send_replace(LeaseState::Lost(reason));
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;

    use tokio::time::{advance, sleep};

    use super::super::error::{Applied, Problem};
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn refusal(code: &str) -> ClientError {
        let problem = Box::new(Problem { code: code.to_owned(), ..Problem::default() });
        ClientError::Refused { problem, applied: Applied::No }
    }

    /// Runs `send_keepalives` against scripted responses, each with a delay; further keepalives hang. Returns why and
    /// when the lease was lost, and when the keepalives were sent.
    async fn run_with_responses(
        responses: Vec<(Duration, Result<(), ClientError>)>,
    ) -> (LeaseLost, Duration, Vec<Duration>) {
        let started = Instant::now();
        let (responses, sent) = (RefCell::new(responses.into_iter()), RefCell::new(Vec::new()));
        let (state, receiver) = watch::channel(LeaseState::Held { until: started + safe_ttl(TTL) });
        let keepalive = || {
            sent.borrow_mut().push(started.elapsed());
            let response = responses.borrow_mut().next();
            async move {
                match response {
                    None => pending().await,
                    Some((after, response)) => {
                        sleep(after).await;
                        response
                    }
                }
            }
        };
        send_keepalives(keepalive, TTL, started, state).await;
        let LeaseState::Lost(reason) = *receiver.borrow() else {
            panic!("the task returns only when the lease is lost")
        };
        (reason, started.elapsed(), sent.into_inner())
    }

    const NO_DELAY: Duration = Duration::ZERO;
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn lease_is_renewed_three_times_per_ttl_and_lost_before_expiry() {
        let (reason, after, sent) =
            run_with_responses(vec![(NO_DELAY, Ok(())), (NO_DELAY, Ok(()))]).await;
        assert_eq!(reason, LeaseLost::Unconfirmed);
        assert_eq!(sent, [10, 20, 30].map(Duration::from_secs));
        // Last confirmed at 20 s, and lost a tenth of the 30 s TTL before it can expire.
        assert_eq!(after, Duration::from_secs(20 + 27));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_keepalive_counts_from_its_send_time() {
        let (_, after, _) = run_with_responses(vec![(9 * SECOND, Ok(()))]).await;
        assert_eq!(after, Duration::from_secs(10 + 27));
        let (_, after, sent) = run_with_responses(vec![(18 * SECOND, Ok(()))]).await;
        assert_eq!(
            after,
            Duration::from_secs(27),
            "a response after the deadline must not extend the lease"
        );
        assert_eq!(sent.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn keepalive_is_retried_unless_the_lease_is_gone() {
        let refused = |count| (0..count).map(|_| (NO_DELAY, Err(refusal("no_leader"))));
        let responses = refused(50).chain([(NO_DELAY, Ok(()))]).collect();
        let (_, after, _) = run_with_responses(responses).await;
        assert_eq!(after, Duration::from_secs(10 + 5 + 27));
        let (reason, after, _) = run_with_responses(refused(10_000).collect()).await;
        assert_eq!((reason, after), (LeaseLost::Unconfirmed, Duration::from_secs(27)));
        let (reason, after, _) =
            run_with_responses(vec![(NO_DELAY, Err(refusal("lease_not_found")))]).await;
        assert_eq!((reason, after), (LeaseLost::Ended, Duration::from_secs(10)));
    }

    #[tokio::test(start_paused = true)]
    async fn holder_detects_expiry_without_the_keepalive_task() {
        let until = Instant::now() + SECOND;
        let (sender, state) = watch::channel(LeaseState::Held { until });
        let options = super::super::ClientOptions::new(1);
        let client =
            Client::new(vec!["127.0.0.1:1".to_owned()], options).expect("the address is valid");
        let id = LeaseId::new(1).expect("the id is not 0");
        let task = tokio::spawn(pending::<()>()).abort_handle();
        let keeper = LeaseKeeper {
            client,
            id,
            ttl: TTL,
            state,
            task,
            is_revoked: true,
            lock_key: Arc::default(),
        };
        assert!(keeper.is_held());
        advance(SECOND).await;
        assert!(!keeper.is_held(), "the local clock alone must expire the lease");
        assert_eq!(keeper.lost().await, LeaseLost::Unconfirmed);
        sender.send_replace(LeaseState::Lost(LeaseLost::Ended));
        assert_eq!((keeper.lost().await, keeper.held_until()), (LeaseLost::Ended, None));
    }
}
