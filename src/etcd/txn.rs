//! `Txn`, and the answers to all that reads and writes at once.
//!
//! A write's outcome tells which path was taken and how many keys each part of it changed. An [`Answer`] goes along that path
//! again and reads what it tells from this node's own state, as each part found it.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use tokio::task::yield_now;
use tonic::Status;

use super::call::Call;
use super::error::{EtcdError, not_written, of_node, of_past};
use super::kv::range_of;
use super::pages;
use super::part;
use super::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use super::walk::{self, Found, TURN_KEYS, Wanted};
use crate::actors::messages::{ChangeId, ReadView, View};
use crate::frontend::admission::Permit;
use crate::frontend::gate;
use crate::types::{Operation, Outcome, RangeCompare, Revision, TxnPart, TxnPath};

pub async fn txn(request: TxnRequest, call: Arc<Call>) -> Result<TxnResponse, Status> {
    let part = part::of_txn(&request, &call)?;
    let mut answer = match part.writes() {
        true => Answer::to_write(part, &call).await?,
        false => {
            // Also of the branch that will not be read.
            gate::check_part(call.frontend(), &part).map_err(of_node)?;
            Answer::to_read(is_serializable(&request), &call).await?
        }
    };
    answer.txn(&request).await
}

/// Whether the state of this node is good enough for all that a transaction reads. One that only compares does not say so.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut parts = request.success.iter().chain(&request.failure).peekable();
    parts.peek().is_some()
        && parts.all(|part| match part {
            RequestOp { request_range: Some(range), .. } => range.serializable,
            RequestOp { request_txn: Some(txn), .. } => is_serializable(txn),
            _ => false,
        })
}

/// See the module.
pub struct Answer<'a> {
    call: &'a Call,
    /// Whether it tells of a write, which is done.
    is_write: bool,
    /// The store's revision before the write, or that of what is read.
    before: Revision,
    /// That of the write, if it changed something.
    revision: Revision,
    /// What is left of the path of a write.
    succeeded: vec::IntoIter<bool>,
    changed: vec::IntoIter<u64>,
    /// How many keys the parts so far have changed.
    changes: u64,
    state: Option<(ReadView, Permit)>,
    /// The last one that it told. Its parts differ in the revision alone.
    header: Option<ResponseHeader>,
}

impl<'a> Answer<'a> {
    /// Has a transaction, or a part alone, carried out by the state machine.
    pub async fn to_write(part: TxnPart, call: &'a Call) -> Result<Answer<'a>, Status> {
        match call.write(Operation::Nested(Box::new(part))).await? {
            Outcome::Nested(path) => Ok(Answer::new(true, path, None, call)),
            outcome => Err(not_written(outcome)),
        }
    }

    /// Reads the newest state there is anywhere, or that of this node.
    pub async fn to_read(is_serializable: bool, call: &'a Call) -> Result<Answer<'a>, Status> {
        let state = call.read_once(is_serializable).await?;
        let path = TxnPath { before: state.0.view.revision(), ..TxnPath::default() };
        Ok(Answer::new(false, path, Some(state), call))
    }

    fn new(
        is_write: bool,
        path: TxnPath,
        state: Option<(ReadView, Permit)>,
        call: &'a Call,
    ) -> Answer<'a> {
        let revision = path.revision();
        let TxnPath { before, succeeded, changed } = path;
        let (succeeded, changed) = (succeeded.into_iter(), changed.into_iter());
        let (changes, header) = (0, None);
        Answer { call, is_write, before, revision, succeeded, changed, changes, state, header }
    }

    /// That of the state which the parts so far have made.
    fn header(&mut self) -> Option<ResponseHeader> {
        let revision = if self.changes > 0 { self.revision } else { self.before };
        if self.header.is_none() {
            self.header = self.call.header(revision);
        }
        self.header.as_mut()?.revision = revision as i64;
        self.header.clone()
    }

    pub async fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Status> {
        let succeeded = match self.succeeded.next() {
            Some(succeeded) => succeeded,
            // Nothing is written, so all parts find the state before.
            None => self.judge(&request.compare).await?,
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

    pub async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        let found = self.find(&Wanted::of(request)?, request.revision).await?;
        self.pass();
        Ok(RangeResponse {
            header: self.header(),
            kvs: found.kvs,
            more: found.has_more,
            count: found.count as i64,
        })
    }

    pub async fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Status> {
        let mut previous = match request.prev_kv {
            true => self.all_of(&request.key, &Bytes::new()).await?,
            false => Vec::new(),
        };
        self.pass();
        Ok(PutResponse { header: self.header(), prev_kv: previous.pop() })
    }

    pub async fn delete(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        let prev_kvs = match request.prev_kv {
            true => self.all_of(&request.key, &request.range_end).await?,
            false => Vec::new(),
        };
        let deleted = self.pass() as i64;
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// Goes on behind a part; says how many keys it changed.
    fn pass(&mut self) -> u64 {
        let changed = self.changed.next().unwrap_or(0);
        self.changes += changed;
        changed
    }

    /// The keys that a write is about, as it found them.
    async fn all_of(&mut self, key: &Bytes, end: &Bytes) -> Result<Vec<KeyValue>, Status> {
        Ok(self.find(&Wanted::all(range_of(key, end)?), 0).await?.kvs)
    }

    /// Reads for the next part: what it finds, or an earlier revision. Of a write that is done, clients are told what they are
    /// told when an outcome is not known: to look.
    async fn find(&mut self, wanted: &Wanted, revision: i64) -> Result<Found, Status> {
        let found = self.try_find(wanted, revision).await;
        if self.is_write { found.map_err(|_| EtcdError::LeaderFailed.into()) } else { found }
    }

    async fn try_find(&mut self, wanted: &Wanted, revision: i64) -> Result<Found, Status> {
        let ReadView { view: state, life, .. } = self.state().await?;
        let view = match u64::try_from(revision) {
            Ok(past @ 1..) => state.at(past).map_err(of_past)?,
            _ if self.is_write => {
                let ordinal = u32::try_from(self.changes).unwrap_or(u32::MAX);
                let next = ChangeId { revision: self.before + 1, ordinal };
                let between = state.before(next).map_err(of_past)?;
                return walk::find(&*between, wanted, self.call).await;
            }
            _ => state,
        };
        pages::find(&*view, life, wanted, self.call).await
    }

    /// This node's state, which has what was written.
    async fn state(&mut self) -> Result<ReadView, Status> {
        if self.state.is_none() {
            self.state = Some(Box::pin(self.call.read_since(self.revision)).await?);
        }
        Ok(self.state.as_ref().expect("it was just read").0.clone())
    }

    async fn judge(&mut self, compare: &[Compare]) -> Result<bool, Status> {
        let state = self.state().await?.view;
        for compare in compare {
            if !holds(&part::of_compare(compare)?, &*state, self.call).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Whether a comparison holds of all keys of its range; it gives way to other requests as [`walk::find`] does.
async fn holds(compare: &RangeCompare, state: &dyn View, call: &Call) -> Result<bool, Status> {
    let (mut rest, mut is_absent) = (compare.range.clone(), true);
    while !rest.is_empty() {
        let mut last = None;
        for entry in state.scan(&rest, false, !compare.reads_values()).take(TURN_KEYS) {
            let (key, record) = entry.map_err(of_node)?;
            if !compare.holds(Some(&record)) {
                return Ok(false);
            }
            last = Some(key);
        }
        let Some(last) = last else { break };
        rest.pass(&last, false);
        is_absent = false;
        yield_now().await;
        call.check_time()?;
    }
    Ok(!is_absent || compare.holds(None))
}
