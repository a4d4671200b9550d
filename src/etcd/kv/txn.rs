//! `Txn`, and the responses of all calls that both read and write.
//!
//! The outcome of a write records only its execution path ([`TxnPath`]): which branches were taken and how many keys
//! each operation changed. A [`ResponseBuilder`] replays that path, and reads the data for the response from this
//! node's store, in the state that each operation saw.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use tonic::Status;

use super::convert;
use super::key_range;
use super::listing::{self, Listing, Measured};
use super::page_counts::StateId;
use super::scan::{self, RangeQuery, RangeResult};
use crate::etcd::concurrency::queue::stored_key;
use crate::etcd::error::{
    EtcdError, from_error_after_write, from_history_error, from_node_error, from_rejected_write,
};
use crate::etcd::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use crate::etcd::rpc::call::Call;
use crate::frontend::admission::Permit;
use crate::frontend::{access_control, trace};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{Key, Operation, Outcome, RangeCompare, Revision, TxnPart, TxnPath};
use conure_node::actors::messages::{ChangeId, ReadView, View};

pub(crate) async fn txn(request: TxnRequest, call: Arc<Call>) -> Result<TxnResponse, Status> {
    let part = convert::from_txn(&request, &call)?;
    let mut builder = match part.writes() {
        true => ResponseBuilder::for_write(part, &call).await?,
        false => {
            trace::record_write("txn", Some(&part.plan()));
            // Authorize both branches, including the one that will not be taken.
            access_control::check_txn(call.frontend(), &part).map_err(from_node_error)?;
            ResponseBuilder::for_read(is_serializable(&request), &call).await?
        }
    };
    builder.txn(&request).await
}

/// Returns whether all reads of a transaction are serializable, so that the local state suffices. A transaction with
/// only comparisons is linearizable.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut parts = request.success.iter().chain(&request.failure).peekable();
    parts.peek().is_some()
        && parts.all(|part| match part {
            RequestOp { request_range: Some(range), .. } => range.serializable,
            RequestOp { request_txn: Some(txn), .. } => is_serializable(txn),
            _ => false,
        })
}

/// The builder of the response to a transaction or a single operation.
pub(crate) struct ResponseBuilder<'a> {
    call: &'a Call,
    /// Whether the response reports a write, which has already been applied.
    is_write: bool,
    /// The store's revision before the write, or the revision that is read.
    before: Revision,
    /// The revision of the write, or `before` if nothing was changed.
    revision: Revision,
    /// For each transaction on the path that is still to be replayed, whether its comparisons held.
    succeeded: vec::IntoIter<bool>,
    /// For each operation that is still to be replayed, the number of keys that it changed.
    changed: vec::IntoIter<u64>,
    /// The number of keys changed by the operations so far.
    changes: u64,
    state: Option<ReadView>,
    /// The read permit. It is released before a listing, which may wait for memory.
    permit: Option<Permit>,
    /// The last header built. The headers of the operations differ only in their revision.
    header: Option<ResponseHeader>,
}

impl<'a> ResponseBuilder<'a> {
    /// Proposes a transaction or a single operation, and prepares the response from its outcome.
    pub(crate) async fn for_write(
        part: TxnPart,
        call: &'a Call,
    ) -> Result<ResponseBuilder<'a>, Status> {
        match call.write(Operation::Nested(Box::new(part))).await? {
            Outcome::Nested(path) => Ok(ResponseBuilder::new(true, path, None, call)),
            outcome => Err(from_rejected_write(outcome)),
        }
    }

    /// Prepares a read-only response from a linearizable view, or from the local one if `is_serializable`.
    pub(crate) async fn for_read(
        is_serializable: bool,
        call: &'a Call,
    ) -> Result<ResponseBuilder<'a>, Status> {
        let state = call.read_as_of_arrival(is_serializable).await?;
        let path = TxnPath { before: state.0.view.revision(), ..TxnPath::default() };
        Ok(ResponseBuilder::new(false, path, Some(state), call))
    }

    fn new(
        is_write: bool,
        path: TxnPath,
        state: Option<(ReadView, Permit)>,
        call: &'a Call,
    ) -> ResponseBuilder<'a> {
        let revision = path.revision();
        let TxnPath { before, succeeded, changed } = path;
        let (succeeded, changed) = (succeeded.into_iter(), changed.into_iter());
        let (changes, header) = (0, None);
        let (state, permit) = state.unzip();
        ResponseBuilder {
            call,
            is_write,
            before,
            revision,
            succeeded,
            changed,
            changes,
            state,
            permit,
            header,
        }
    }

    /// Returns the header for the state after the operations so far.
    fn header(&mut self) -> Option<ResponseHeader> {
        let revision = if self.changes > 0 { self.revision } else { self.before };
        if self.header.is_none() {
            self.header = self.call.header(revision);
        }
        self.header.as_mut()?.revision = revision as i64;
        self.header.clone()
    }

    pub(crate) async fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        let succeeded = match self.succeeded.next() {
            Some(succeeded) => succeeded,
            // The transaction is read-only, so all its operations see the same state.
            None => self.evaluate_comparisons(&request.compare).await?,
        };
        let branch = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::with_capacity(branch.len());
        for request in branch {
            responses.push(Box::pin(self.op(request)).await?);
        }
        Ok(TxnResponse { header: self.header(), succeeded, responses })
    }

    async fn op(&mut self, request: &RequestOp) -> Result<ResponseOp, Status> {
        let mut response = ResponseOp::default();
        match request {
            RequestOp { request_range: Some(range), .. } => {
                response.response_range = Some(self.range(range).await?);
            }
            RequestOp { request_put: Some(put), .. } => {
                response.response_put = Some(self.put(put).await?);
            }
            RequestOp { request_delete_range: Some(delete), .. } => {
                response.response_delete_range = Some(self.delete(delete).await?);
            }
            RequestOp { request_txn: Some(txn), .. } => {
                response.response_txn = Some(self.txn(txn).await?);
            }
            _ => return Err(EtcdError::KeyNotFound.into()),
        }
        Ok(response)
    }

    pub(crate) async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        let found = self.find(RangeQuery::from_request(request)?, request.revision).await?;
        self.advance();
        Ok(RangeResponse {
            header: self.header(),
            kvs: found.kvs,
            more: found.has_more,
            count: found.count as i64,
        })
    }

    pub(crate) async fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Status> {
        let mut previous = match request.prev_kv {
            true => self.previous_values(&request.key, &Bytes::new()).await?,
            false => Vec::new(),
        };
        self.advance();
        Ok(PutResponse { header: self.header(), prev_kv: previous.pop() })
    }

    pub(crate) async fn delete(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let prev_kvs = match request.prev_kv {
            true => self.previous_values(&request.key, &request.range_end).await?,
            false => Vec::new(),
        };
        let deleted = self.advance() as i64;
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// Advances past an operation and returns how many keys it changed.
    fn advance(&mut self) -> u64 {
        let changed = self.changed.next().unwrap_or(0);
        self.changes += changed;
        changed
    }

    /// Returns the keys of a write's range as they were before that write.
    async fn previous_values(&mut self, key: &Bytes, end: &Bytes) -> Result<Vec<KeyValue>, Status> {
        Ok(self.find(RangeQuery::all(key_range(key, end)?), 0).await?.kvs)
    }

    /// Reads for the next operation, from the state that it saw or at `revision`.
    async fn find(&mut self, query: RangeQuery, revision: i64) -> Result<RangeResult, Status> {
        let found = self.try_find(query, revision).await;
        found.map_err(|error| if self.is_write { from_error_after_write(&error) } else { error })
    }

    async fn try_find(
        &mut self,
        mut query: RangeQuery,
        revision: i64,
    ) -> Result<RangeResult, Status> {
        let ReadView { view: state, life: generation, .. } = self.state().await?;
        let view = match u64::try_from(revision) {
            Ok(1..) if planted(PlantedBug::RangeRevisionIgnored) => state,
            Ok(requested @ 1..) => state.at(requested).map_err(from_history_error)?,
            _ if self.is_write => {
                let ordinal = u32::try_from(self.changes).unwrap_or(u32::MAX);
                let next = ChangeId { revision: self.before + 1, ordinal };
                // The counts of pages are those of whole revisions.
                let intermediate = state.before(next).map_err(from_history_error)?;
                return Ok(self.build_or_list(&intermediate, &query).await?.0);
            }
            _ => state,
        };
        let page_counts = &self.call.etcd.page_counts;
        let page_state = query.is_page().then(|| StateId { generation, revision: view.revision() });
        query.count = page_state.and_then(|state| page_counts.count(state, &query.range));
        let (found, end) = self.build_or_list(&view, &query).await?;
        if let Some((state, (last_key, records))) = page_state.zip(end) {
            query.range.advance_past(&last_key, query.is_descending);
            page_counts.insert(state, &query.range, found.count - records as u64);
        }
        Ok(found)
    }

    /// Returns the result of a query, in which a placeholder may stand for the records. For a page, it also returns the last key
    /// and the number of records.
    async fn build_or_list(
        &mut self,
        view: &Arc<dyn View>,
        query: &RangeQuery,
    ) -> Result<(RangeResult, Option<(Key, usize)>), Status> {
        if let Some(found) = scan::find(view, query, self.call).await? {
            let last = found.kvs.last().filter(|_| query.is_page());
            let end = last.map(|last| (stored_key(last), found.kvs.len()));
            return Ok((found, end));
        }
        self.permit = None;
        let Measured { mut listing, count, has_more, last_key } =
            Box::pin(Listing::measure(view, query, self.call)).await?;
        let end = last_key.map(|key| (key, listing.records()));
        listing.is_after_write = self.is_write;
        self.call.add_listing(listing)?;
        Ok((RangeResult { kvs: vec![listing::placeholder()], has_more, count }, end))
    }

    /// Returns a local view that includes the write.
    async fn state(&mut self) -> Result<ReadView, Status> {
        if self.state.is_none() {
            let (state, permit) = Box::pin(self.call.read_after_applying(self.revision)).await?;
            (self.state, self.permit) = (Some(state), Some(permit));
        }
        Ok(self.state.as_ref().expect("the state was set above").clone())
    }

    async fn evaluate_comparisons(&mut self, compare: &[Compare]) -> Result<bool, Status> {
        let state = self.state().await?.view;
        for compare in compare {
            if !comparison_holds(&convert::from_compare(compare)?, &state, self.call).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns whether a comparison holds for all keys of its range.
async fn comparison_holds(
    compare: &RangeCompare,
    state: &Arc<dyn View>,
    call: &Call,
) -> Result<bool, Status> {
    let (reads, keys_only) = (&call.frontend().reads, !compare.reads_values());
    let mut entries = reads.scan(state, &compare.range, false, keys_only, usize::MAX);
    let mut has_no_keys = true;
    while let Some(entry) = entries.next().await {
        if !compare.holds(Some(&entry.map_err(from_node_error)?.1)) {
            return Ok(false);
        }
        has_no_keys = false;
        if entries.is_between_batches() {
            call.check_scan_deadline()?;
        }
    }
    Ok(!has_no_keys || compare.holds(None))
}
