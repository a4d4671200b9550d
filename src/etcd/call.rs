//! A request that is being answered: until when, with which share of the node's budgets, and what it asks of the node.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;

use super::Etcd;
use super::error::{self, EtcdError};
use super::proto::ResponseHeader;
use crate::actors::messages::{Consistency, NodeState, Read, ReadView};
use crate::frontend::admission::{Hold, Permit};
use crate::frontend::{Frontend, node};
use crate::types::{ClusterId, Operation, Outcome, Revision};

/// See the module.
pub struct Call {
    pub etcd: Arc<Etcd>,
    /// Where its client is.
    pub from: IpAddr,
    pub arrived: Instant,
    /// When the client has left, or the node gives up.
    pub deadline: Instant,
    longest: Duration,
    /// What the reply takes of the byte budget.
    hold: Mutex<Hold>,
    /// Bytes that are in the reply.
    kept_bytes: AtomicUsize,
    /// The key that it is about, for the log.
    pub key: OnceLock<Bytes>,
}

impl Call {
    /// A call that has as much time as its client gives it, and at most the longest.
    pub fn new(
        etcd: Arc<Etcd>,
        from: IpAddr,
        headers: &HeaderMap,
        arrived: Instant,
        longest: Duration,
    ) -> Arc<Call> {
        let timeout = headers.get("grpc-timeout").and_then(|it| grpc_timeout(it.to_str().ok()?));
        let hold = Mutex::new(etcd.frontend.admission.hold());
        let deadline = arrived + timeout.unwrap_or(longest).min(longest);
        let (kept_bytes, key) = (AtomicUsize::new(0), OnceLock::new());
        Arc::new(Call { etcd, from, arrived, deadline, longest, hold, kept_bytes, key })
    }

    /// The next question of the same conversation, with a time of its own.
    pub fn next(&self) -> Arc<Call> {
        Call::new(self.etcd.clone(), self.from, &HeaderMap::new(), Instant::now(), self.longest)
    }

    pub fn frontend(&self) -> &Frontend {
        &self.etcd.frontend
    }

    pub fn state(&self) -> NodeState {
        (self.frontend().gateway.state)()
    }

    /// What every reply begins with.
    pub fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        header_of(self.state(), revision)
    }

    /// The same, of what changes nothing and reads no keys.
    pub fn header_now(&self) -> Option<ResponseHeader> {
        let state = self.state();
        header_of(state, state.revision)
    }

    /// Makes room for so many bytes beside those that are in the reply.
    pub fn reserve(&self, len_bytes: usize) -> Result<(), Status> {
        let len_bytes = self.kept_bytes.load(Ordering::Relaxed) + len_bytes;
        let mut hold = self.hold.lock().unwrap_or_else(PoisonError::into_inner);
        hold.grow(len_bytes).map_err(error::of_refusal)
    }

    /// Puts them into the reply.
    pub fn keep(&self, len_bytes: usize) {
        self.kept_bytes.fetch_add(len_bytes, Ordering::Relaxed);
    }

    /// The reply's share of the budget, if it is large enough to count.
    pub fn take_hold(&self) -> Option<Hold> {
        let mut hold = self.hold.lock().unwrap_or_else(PoisonError::into_inner);
        let empty = hold.another();
        (hold.held_bytes() > 0).then(|| std::mem::replace(&mut *hold, empty))
    }

    pub fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Refuses to go on when the time is up.
    pub fn check_time(&self) -> Result<(), Status> {
        match self.left().is_zero() {
            true => Err(EtcdError::TimedOut.into()),
            false => Ok(()),
        }
    }

    /// A state to read from: the newest there is anywhere, or that of this node.
    pub async fn read(&self, is_serializable: bool) -> Result<(ReadView, Permit), Status> {
        self.read_as_of(Instant::now(), is_serializable).await
    }

    /// The same for a call that only reads: the newest state when it arrived will do.
    pub async fn read_once(&self, is_serializable: bool) -> Result<(ReadView, Permit), Status> {
        self.read_as_of(self.arrived, is_serializable).await
    }

    async fn read_as_of(
        &self,
        arrived: Instant,
        is_serializable: bool,
    ) -> Result<(ReadView, Permit), Status> {
        // A store that has not begun has no revision to tell: 0 is none to clients. It has one in a moment.
        let is_serializable = is_serializable && self.state().revision > 0;
        let consistency = match is_serializable {
            true => Consistency::Stale { max_stale: None },
            false => Consistency::AsOf { arrived },
        };
        let (question, permit) = self.question(consistency).await?;
        node::read(question, permit, self.frontend()).await.map_err(error::of_node)
    }

    /// That of this node with all keys, for replies that tell of no key.
    pub async fn read_all(&self) -> Result<(ReadView, Permit), Status> {
        let (question, permit) = self.question(Consistency::Stale { max_stale: None }).await?;
        node::read_all(question, permit, self.frontend()).await.map_err(error::of_node)
    }

    async fn question(&self, consistency: Consistency) -> Result<(Read, Permit), Status> {
        let frontend = self.frontend();
        let permit = frontend.admission.queue_read(self.deadline).await;
        let timeout = frontend.options.barrier_timeout.min(self.left());
        let question = Read { consistency, timeout, forward: true };
        Ok((question, permit.map_err(error::of_refusal)?))
    }

    /// A state that has come to a revision which somebody was told of: this node's own, where it has.
    pub async fn read_since(&self, revision: Revision) -> Result<(ReadView, Permit), Status> {
        // A node that leads has applied it. Another one hears of that in a moment.
        let (read, permit) = self.read(true).await?;
        if read.view.revision() >= revision {
            return Ok((read, permit));
        }
        // Before the next one is waited for.
        drop((read, permit));
        self.read(false).await
    }

    pub async fn write(&self, operation: Operation) -> Result<Outcome, Status> {
        let frontend = self.frontend();
        let mut hold = frontend.admission.hold();
        hold.grow(operation.payload_bytes()).map_err(error::of_refusal)?;
        let permit = frontend.admission.queue_write(self.deadline).await;
        let permit = permit.map_err(error::of_refusal)?;
        let timeout = frontend.options.timeouts.write.min(self.left());
        let written = node::write(frontend, operation, None, true, timeout, permit, hold).await;
        written.map(Outcome::unstamped).map_err(error::of_node)
    }
}

fn header_of(state: NodeState, revision: Revision) -> Option<ResponseHeader> {
    let NodeState { cluster_id, node_id, term, .. } = state;
    Some(ResponseHeader {
        cluster_id: folded(cluster_id),
        member_id: node_id,
        revision: revision as i64,
        raft_term: term,
    })
}

/// The id of a cluster in 64 bits, which are never all 0.
fn folded(ClusterId(id): ClusterId) -> u64 {
    ((id >> 64) as u64 ^ id as u64).max(1)
}

/// A time as gRPC writes it: up to 8 digits and a unit.
fn grpc_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let is_number = (1..=8).contains(&digits.len()) && digits.bytes().all(|b| b.is_ascii_digit());
    let number: u64 = is_number.then(|| digits.parse().ok()).flatten()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3_600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_digits_and_a_unit() {
        let ms = |text| grpc_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(ms("4999999u"), Some(4_999));
        assert_eq!((ms("5S"), ms("99999999H")), (Some(5_000), Some(99_999_999 * 3_600_000)));
        for bad in ["", "S", "5", "5s", "+5S", "123456789S", "5ä"] {
            assert_eq!(ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_cluster_has_an_id_that_is_not_0() {
        assert_eq!(folded(ClusterId(0xab << 64 | 0x01)), 0xaa);
        assert_eq!(folded(ClusterId(7 << 64 | 7)), 1);
    }
}
