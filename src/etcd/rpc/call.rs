//! A call in progress: its deadline, its shares of the memory budgets, and its requests to the node.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;

use super::consistency::needs_local_apply;
use super::large_message::LargeMessage;
use super::route::Client;
use crate::etcd::Etcd;
use crate::etcd::error::{self, EtcdError};
use crate::etcd::kv::listing::Listing;
use crate::etcd::lease::LeaseKeys;
use crate::etcd::proto::ResponseHeader;
use crate::frontend::admission::{MemoryHold, Permit, UNCOUNTED_BYTES};
use crate::frontend::node::WriteTerms;
use crate::frontend::responses::Reservation;
use crate::frontend::{Frontend, node};
use crate::metrics::{GrpcCall, Limit};
use crate::sync::Mutex;
use crate::types::{ClusterId, Operation, Outcome, Revision};
use conure_node::actors::messages::{Consistency, NodeState, Read, ReadView};

/// The largest message that gRPC clients accept.
const MAX_MESSAGE_BYTES: usize = i32::MAX as usize;

/// An upper bound on the bytes that the headers of a transaction's responses add to their keys and values.
const MAX_HEADERS_BYTES: usize = 2 << 20;

/// A call whose response exceeds this size, or waits for memory, may take up to [`LARGE_RESPONSE_TIMEOUT`].
const LARGE_RESPONSE_BYTES: usize = 1 << 20;
const LARGE_RESPONSE_TIMEOUT: Duration = Duration::from_mins(10);

/// The state of one call.
pub(crate) struct Call {
    pub etcd: Arc<Etcd>,
    pub client: Arc<Client>,
    /// The client's address.
    pub client_ip: IpAddr,
    pub arrived: Instant,
    /// The time after `arrived` from which `max_timeout` counts, in milliseconds. The progress of a large request moves it.
    upload_ms: AtomicU64,
    max_timeout: Duration,
    /// The timeout that the client specified.
    timeout: Option<Duration>,
    is_large: AtomicBool,
    pub large_message: LargeMessage,
    /// The memory of the decoded request.
    request_hold: Mutex<Option<MemoryHold>>,
    pub response_reservation: Mutex<Reservation>,
    /// The size of the parts of the response that are already built, such as the results of a transaction's earlier
    /// operations.
    finished_bytes: AtomicUsize,
    /// The results that the response has only placeholders for, in their order.
    listings: Mutex<Vec<Listing>>,
    /// The keys that the response about a lease leaves out.
    lease_keys: Mutex<Option<LeaseKeys>>,
    /// The call's entry in the metrics, if it is a gRPC method.
    pub observation: OnceLock<GrpcCall>,
}

impl Call {
    /// Creates a call with the client's timeout, but at most `max_timeout`.
    pub(crate) fn new(
        etcd: Arc<Etcd>,
        client: Arc<Client>,
        headers: &HeaderMap,
        arrived: Instant,
        max_timeout: Duration,
    ) -> Arc<Call> {
        let timeout =
            headers.get("grpc-timeout").and_then(|value| grpc_timeout(value.to_str().ok()?));
        Arc::new(Call {
            client_ip: client.address.ip(),
            client,
            arrived,
            upload_ms: AtomicU64::new(0),
            max_timeout,
            timeout,
            is_large: AtomicBool::new(false),
            large_message: LargeMessage::default(),
            request_hold: Mutex::new(None),
            response_reservation: Mutex::new(etcd.frontend.admission.reservation()),
            finished_bytes: AtomicUsize::new(0),
            listings: Mutex::default(),
            lease_keys: Mutex::default(),
            observation: OnceLock::new(),
            etcd,
        })
    }

    /// Creates a call with a fresh deadline, for the next request that a stream or a waiting call sends to the node.
    pub(crate) fn for_next_request(&self) -> Arc<Call> {
        let (etcd, client) = (self.etcd.clone(), self.client.clone());
        Call::new(etcd, client, &HeaderMap::new(), Instant::now(), self.max_timeout)
    }

    pub(crate) fn frontend(&self) -> &Frontend {
        &self.etcd.frontend
    }

    /// Returns the node's state, with the revision raised to cover every write that this member has acknowledged. That
    /// revision is committed, but the member may not have applied it yet.
    pub(crate) fn state(&self) -> NodeState {
        let state = (self.frontend().gateway.state)();
        NodeState {
            revision: state.revision.max(self.etcd.acknowledged_revision.revision()),
            ..state
        }
    }

    /// Builds the response header for `revision`.
    pub(crate) fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        response_header(self.state(), revision)
    }

    /// Builds a response header with the current revision, for calls that neither read nor change keys.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        let state = self.state();
        response_header(state, state.revision)
    }

    /// Keeps the memory of the decoded request charged until the call ends. That also covers the structure of a transaction's
    /// response while it waits to be encoded.
    pub(crate) fn keep_request_hold(&self, hold: MemoryHold) {
        *self.request_hold.lock() = Some(hold);
    }

    /// Releases that memory, for a call that has dropped its request and may wait indefinitely.
    pub(crate) fn release_request_hold(&self) {
        self.request_hold.lock().take();
    }

    /// Reserves memory for `len_bytes` of response in addition to the parts that are already built, without waiting.
    ///
    /// # Errors
    ///
    /// Fails if the response is too large to be built in this node's memory, or if other responses are using that.
    pub(crate) fn reserve(&self, len_bytes: usize) -> Result<(), Status> {
        let options = &self.frontend().options;
        let max_bytes = options
            .max_response_bytes
            .min(self.frontend().gateway.memory.buffered_response_bytes());
        if self.finished_bytes() + len_bytes > max_bytes {
            return Err(error::response_too_large(max_bytes));
        }
        if self.try_reserve(len_bytes) {
            return Ok(());
        }
        Err(error::caused_by(Limit::BodyBytes, EtcdError::TooManyRequests.into()))
    }

    /// Like [`Call::reserve`], for a caller that limits the size itself. Returns whether the memory was free.
    pub(crate) fn try_reserve(&self, len_bytes: usize) -> bool {
        let len_bytes = self.finished_bytes() + len_bytes;
        if len_bytes > LARGE_RESPONSE_BYTES {
            self.is_large.store(true, Ordering::Relaxed);
        }
        len_bytes <= UNCOUNTED_BYTES
            || self.response_reservation.lock().try_grow(peak_bytes(len_bytes))
    }

    /// Waits until the call has reserved `len_bytes` beyond the finished parts of its response. Whatever else it had
    /// reserved is released first, so that other calls get their turn.
    pub(crate) async fn wait_for_memory(&self, len_bytes: usize) {
        self.is_large.store(true, Ordering::Relaxed);
        let finished_bytes = peak_bytes(self.finished_bytes());
        let mut reservation = self.response_reservation.lock().take();
        reservation.shrink(finished_bytes);
        reservation.grow_for_long(finished_bytes + len_bytes).await;
        *self.response_reservation.lock() = reservation;
    }

    /// Adds a result that is read only while the response is sent.
    ///
    /// # Errors
    ///
    /// Fails if the response would be larger than a client accepts.
    pub(crate) fn add_listing(&self, listing: Listing) -> Result<(), Status> {
        let mut listings = self.listings.lock();
        let listed_bytes: usize =
            listings.iter().chain([&listing]).map(Listing::encoded_bytes).sum();
        let max_bytes = self.frontend().options.max_response_bytes;
        let max_bytes = max_bytes.min(MAX_MESSAGE_BYTES - MAX_HEADERS_BYTES);
        if self.finished_bytes() + listed_bytes > max_bytes {
            return Err(error::response_too_large(max_bytes));
        }
        listings.push(listing);
        Ok(())
    }

    pub(crate) fn take_listings(&self) -> Vec<Listing> {
        std::mem::take(&mut self.listings.lock())
    }

    pub(crate) fn set_lease_keys(&self, keys: LeaseKeys) {
        *self.lease_keys.lock() = Some(keys);
    }

    pub(crate) fn take_lease_keys(&self) -> Option<LeaseKeys> {
        self.lease_keys.lock().take()
    }

    /// Counts `len_bytes` as a finished part of the response.
    pub(crate) fn add_finished_bytes(&self, len_bytes: usize) {
        self.finished_bytes.fetch_add(len_bytes, Ordering::Relaxed);
    }

    pub(crate) fn finished_bytes(&self) -> usize {
        self.finished_bytes.load(Ordering::Relaxed)
    }

    /// Takes over the call's reservation, and waits until it covers encoding a response of `len_bytes`.
    pub(crate) async fn reserve_for_encoding(
        &self,
        len_bytes: usize,
    ) -> Result<Reservation, Status> {
        if len_bytes > MAX_MESSAGE_BYTES {
            return Err(error::response_too_large(MAX_MESSAGE_BYTES));
        }
        self.is_large.store(true, Ordering::Relaxed);
        let mut reservation = self.response_reservation.lock().take();
        reservation.grow(peak_bytes(len_bytes)).await;
        Ok(reservation)
    }

    /// Returns the time at which the call times out, unless its response is large (see [`Call::time_left`]).
    pub(crate) fn deadline(&self) -> Instant {
        let max_timeout =
            self.max_timeout + Duration::from_millis(self.upload_ms.load(Ordering::Relaxed));
        self.arrived + self.timeout.unwrap_or(max_timeout).min(max_timeout)
    }

    /// Records that another part of a large request has arrived.
    pub(crate) fn note_progress(&self) {
        self.upload_ms.store(self.arrived.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the time until the call times out.
    pub(crate) fn time_left(&self) -> Duration {
        let deadline = if self.is_large.load(Ordering::Relaxed) {
            let max_timeout = self.max_timeout.max(LARGE_RESPONSE_TIMEOUT);
            self.arrived + self.timeout.unwrap_or(max_timeout).min(max_timeout)
        } else {
            self.deadline()
        };
        deadline.saturating_duration_since(Instant::now())
    }

    /// Waits for `work`, which only the client's own timeout limits.
    pub(crate) async fn within_client_timeout<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let limit =
            self.timeout.map_or(Duration::MAX, |it| it.saturating_sub(self.arrived.elapsed()));
        tokio::time::timeout(limit, work)
            .await
            .map_err(|_| Status::deadline_exceeded("context deadline exceeded"))
    }

    /// Returns a plain timeout in place of an error that blames a failed leader, if the leader has been the same throughout the
    /// call. As in etcd, both leave the outcome of a write unknown.
    pub(crate) fn corrected(&self, error: &Status) -> Option<Status> {
        if EtcdError::of(error) != Some(EtcdError::LeaderFailed) {
            return None;
        }
        let leading_since = self.etcd.tenure.observe(&self.state())?;
        (leading_since <= self.arrived).then(|| EtcdError::TimedOut.into())
    }

    /// Like [`Call::check_deadline`], between two batches of a scan. The order of the scans depends on their deadlines.
    pub(crate) fn check_scan_deadline(&self) -> Result<(), Status> {
        self.frontend().reads.set_deadline(Instant::now() + self.time_left());
        self.check_deadline()
    }

    /// Fails if the call's deadline has passed.
    pub(crate) fn check_deadline(&self) -> Result<(), Status> {
        match self.time_left().is_zero() {
            true => Err(EtcdError::TimedOut.into()),
            false => Ok(()),
        }
    }

    /// Returns a view of the store from a linearizable read or, if `is_serializable`, from the local state once that
    /// includes every write that this member has acknowledged.
    pub(crate) async fn read(&self, is_serializable: bool) -> Result<(ReadView, Permit), Status> {
        self.read_as_of(Instant::now(), is_serializable).await
    }

    /// Returns a view for a read-only call, for which a linearizable view only has to be current as of the call's
    /// arrival.
    pub(crate) async fn read_as_of_arrival(
        &self,
        is_serializable: bool,
    ) -> Result<(ReadView, Permit), Status> {
        self.read_as_of(self.arrived, is_serializable).await
    }

    async fn read_as_of(
        &self,
        arrived: Instant,
        is_serializable: bool,
    ) -> Result<(ReadView, Permit), Status> {
        if !is_serializable {
            return self.read_linearizable(arrived).await;
        }
        match (
            (self.frontend().gateway.state)().revision,
            self.etcd.acknowledged_revision.revision(),
        ) {
            // Clients treat revision 0 as an error. A new store gets its first revision after the first election.
            (0, _) => self.read_linearizable(arrived).await,
            (applied, acknowledged) if applied < acknowledged => {
                self.read_after_applying(acknowledged).await
            }
            _ => self.read_local().await,
        }
    }

    /// Returns a view that includes every write acknowledged by any member before `arrived`.
    pub(crate) async fn read_linearizable(
        &self,
        arrived: Instant,
    ) -> Result<(ReadView, Permit), Status> {
        self.read_with(Consistency::AsOf { arrived }).await
    }

    /// Returns a view of the local state, without waiting for it to catch up.
    pub(crate) async fn read_local(&self) -> Result<(ReadView, Permit), Status> {
        self.read_with(Consistency::Stale { max_stale: None }).await
    }

    async fn read_with(&self, consistency: Consistency) -> Result<(ReadView, Permit), Status> {
        let (request, permit) = self.read_request(consistency).await?;
        node::read(request, permit, self.frontend()).await.map_err(error::from_node_error)
    }

    /// Returns a view of the local state without permission checks, for responses that reveal no key.
    pub(crate) async fn read_unrestricted(&self) -> Result<(ReadView, Permit), Status> {
        self.wait_for_revision(self.etcd.acknowledged_revision.revision()).await?;
        let (request, permit) = self.read_request(Consistency::Stale { max_stale: None }).await?;
        node::read_unrestricted(request, permit, self.frontend())
            .await
            .map_err(error::from_node_error)
    }

    async fn read_request(&self, consistency: Consistency) -> Result<(Read, Permit), Status> {
        let frontend = self.frontend();
        let permit = frontend.admission.queue_read(self.deadline()).await;
        let timeout = frontend.options.barrier_timeout.min(self.time_left());
        let request = Read { consistency, timeout, forward: true };
        Ok((request, permit.map_err(error::from_refusal)?))
    }

    pub(crate) async fn write(&self, operation: Operation) -> Result<Outcome, Status> {
        // Renewals are batched by this server, not by a client.
        let is_renewal = matches!(operation, Operation::LeaseKeepAliveBatch { .. });
        if operation.payload_bytes() > self.etcd.options.policy.max_write_bytes && !is_renewal {
            return Err(EtcdError::TooLarge.into());
        }
        let frontend = self.frontend();
        let request = self.request_hold.lock().take();
        let mut hold = request.unwrap_or_else(|| frontend.admission.hold());
        if !hold.try_grow(operation.payload_bytes()) {
            let deadline = Instant::now() + self.time_left() / 2;
            Box::pin(hold.wait_for(operation.payload_bytes(), deadline))
                .await
                .map_err(error::from_refusal)?;
        }
        let capacity = self.etcd.write_capacity;
        let terms = WriteTerms { forward: true, deadline: self.deadline(), capacity };
        let needs_local_apply = needs_local_apply(&operation);
        let written = node::write(frontend, operation, None, terms, hold).await;
        let (outcome, hold) = written.map_err(error::from_refusal)?;
        self.keep_request_hold(hold);
        let outcome = outcome.unstamped();
        self.etcd.acknowledged_revision.record(&outcome);
        if needs_local_apply {
            self.catch_up_after_change().await;
        }
        Ok(outcome)
    }
}

/// Returns the peak memory of a response of `len_bytes` while it is encoded: the message plus its encoding, which is
/// base64 at worst.
fn peak_bytes(len_bytes: usize) -> usize {
    len_bytes + len_bytes.div_ceil(3) * 4
}

fn response_header(state: NodeState, revision: Revision) -> Option<ResponseHeader> {
    let NodeState { cluster_id, node_id, term, .. } = state;
    Some(ResponseHeader {
        cluster_id: fold_cluster_id(cluster_id),
        member_id: node_id,
        revision: revision as i64,
        raft_term: term,
    })
}

/// Folds a cluster id into 64 bits. The result is never 0.
fn fold_cluster_id(ClusterId(id): ClusterId) -> u64 {
    ((id >> 64) as u64 ^ id as u64).max(1)
}

/// Parses a `grpc-timeout` header: up to 8 digits and a unit.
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
    fn grpc_timeout_needs_digits_and_a_unit() {
        let ms = |text| grpc_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(ms("4999999u"), Some(4_999));
        assert_eq!((ms("5S"), ms("99999999H")), (Some(5_000), Some(99_999_999 * 3_600_000)));
        for bad in ["", "S", "5", "5s", "+5S", "123456789S", "5ä"] {
            assert_eq!(ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn folded_cluster_id_is_never_zero() {
        assert_eq!(fold_cluster_id(ClusterId(0xab << 64 | 0x01)), 0xaa);
        assert_eq!(fold_cluster_id(ClusterId(7 << 64 | 7)), 1);
    }
}
