//! Nested transactions and ranges through the etcd API.
//!
//! Together, two checks show strict serializability. When a response arrives, its revision must not be older than one
//! that was acknowledged before the call began. At the end, the response and the changes of its revision must be
//! exactly what [`model`] predicts from the preceding revision. A transaction with an unknown outcome is applied
//! entirely or not at all, and one that was refused is not applied.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::time::sleep;

use super::model::{self, CREATE, Change, EQUAL, GREATER, LESS, MOD, VERSION};
use super::{RANGE, admin, prefix_bounds};
use crate::client::key_of;
use crate::group::Observer;
use crate::grpc::Status;
use crate::history::ValueId;
use crate::recorder::Recorder;
use crate::timeline::Timeline;
use crate::values;
use crate::workload::Workload;
use crate::workload::verdict::revisions_by_value;
use conuredb::etcd::proto::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse,
};
use conuredb::types::Revision;

const TXN: &str = "/etcdserverpb.KV/Txn";

/// The transactions write [`KEYS`] keys with this prefix.
pub(super) const PREFIX: &str = "etcd/";
const KEYS: usize = 6;

/// Levels of transactions inside the outermost one.
const MAX_DEPTH: u32 = 2;

/// Larger requests are not sent: a simulated node's log entries hold 48 KiB.
const MAX_REQUEST_BYTES: usize = 32 << 10;

/// A call and its result. A `Range` is recorded as a transaction of one operation.
pub(super) struct Txn {
    node: String,
    request: TxnRequest,
    /// The revision before the transaction, and the response without its headers.
    result: Result<(Revision, TxnResponse), Status>,
}

impl Workload {
    pub(super) async fn run_kv_client(&self) {
        while !self.is_stopped() {
            let node = self.random_node();
            // A read is linearizable as of the arrival of its headers (`Consistency::AsOf`). Delaying the body thus
            // lets the node use a read index that it obtained before the body arrived.
            let delay = if self.below(3) == 0 { self.duration_below(60) } else { Duration::ZERO };
            let newest = self.history.borrow().newest_revision;
            let (request, response) = match self.below(5) {
                0 | 1 => self.send_range(&node, delay).await,
                kind => self.send_txn(&node, delay, kind > 2).await,
            };
            let result = response
                .map(|response| self.check_response_revision(&node, &request, response, newest));
            if let Err(status) = &result {
                self.recover(status).await;
            }
            self.state.borrow_mut().etcd.txns.push(Txn { node, request, result });
            sleep(self.duration_below(200)).await;
        }
    }

    async fn send_range(
        &self,
        node: &str,
        delay: Duration,
    ) -> (TxnRequest, Result<TxnResponse, Status>) {
        let range = RangeRequest { serializable: self.below(4) == 0, ..self.random_range() };
        let response = self.call(node, &admin(), RANGE, &range, delay).await;
        let response = response.map(|range: RangeResponse| TxnResponse {
            header: range.header.clone(),
            succeeded: true,
            responses: vec![ResponseOp { response_range: Some(range), ..Default::default() }],
        });
        if let Err(status) = &response
            && !range.serializable
            && status.message.contains("future revision")
        {
            self.violation(format!("{node} does not have the acknowledged revision of {range:?}"));
        }
        if response.is_ok() && range.revision > 0 {
            self.findings.record_coverage("etcd_range_at_revision");
        }
        let success = vec![RequestOp { request_range: Some(range), ..Default::default() }];
        (TxnRequest { success, ..Default::default() }, response)
    }

    async fn send_txn(
        &self,
        node: &str,
        delay: Duration,
        writes: bool,
    ) -> (TxnRequest, Result<TxnResponse, Status>) {
        let request = std::iter::repeat_with(|| self.random_txn(0..KEYS, MAX_DEPTH, writes))
            .find(|request| request.encoded_len() <= MAX_REQUEST_BYTES)
            .expect("an endless iterator cannot be exhausted");
        let response: Result<TxnResponse, _> =
            self.call(node, &admin(), TXN, &request, delay).await;
        if response.iter().flat_map(|it| &it.responses).any(|op| op.response_txn.is_some()) {
            self.findings.record_coverage("etcd_nested_txn");
        }
        (request, response)
    }

    /// Checks the revision of a response against `newest`, the newest revision acknowledged before the call. Returns
    /// the revision before the transaction, and the response without its headers.
    fn check_response_revision(
        &self,
        node: &str,
        request: &TxnRequest,
        mut response: TxnResponse,
        newest: Revision,
    ) -> (Revision, TxnResponse) {
        let revision = response.header.as_ref().map_or(0, |header| header.revision as Revision);
        let has_written = strip_headers(&mut response);
        let before = revision.saturating_sub(u64::from(has_written));
        self.world.trace(format_args!("etcd call at {node}: revision {before} to {revision}"));
        let mut ranges = request.success.iter().filter_map(|op| op.request_range.as_ref());
        if before < newest && !ranges.any(|range| range.serializable) {
            self.violation(format!(
                "an etcd call at {node} ran on revision {before} after {newest} was acknowledged"
            ));
        }
        self.observe_revision(revision);
        (before, response)
    }

    /// Generates a transaction that writes only the keys in `slots`.
    fn random_txn(&self, slots: Range<usize>, depth: u32, writes: bool) -> TxnRequest {
        TxnRequest {
            compare: (0..self.below(3)).map(|_| self.random_compare()).collect(),
            success: self.random_branch(slots.clone(), depth, writes),
            failure: self.random_branch(slots, depth, writes),
        }
    }

    /// Gives each operation its own part of `slots`, because a branch must not put a key twice. A second inner
    /// transaction may delete what the first has put.
    fn random_branch(&self, mut slots: Range<usize>, depth: u32, writes: bool) -> Vec<RequestOp> {
        let mut ops = Vec::new();
        while !slots.is_empty() {
            let first = slots.start;
            let assigned = first..first + 1 + self.below(slots.len());
            slots.start = assigned.end;
            let (mut op, prev_kv) = (RequestOp::default(), self.below(2) == 0);
            match self.below(8) {
                0..3 if depth > 0 => {
                    op.request_txn = Some(self.random_txn(assigned, depth - 1, writes))
                }
                0..6 if writes => {
                    let put = self.new_put(&key(assigned.start + self.below(assigned.len())));
                    op.request_put = Some(PutRequest { prev_kv, ..put });
                }
                6 if writes => {
                    let (key, range_end) = (key(assigned.start).into(), key(assigned.end).into());
                    op.request_delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv });
                }
                _ => op.request_range = Some(self.random_range()),
            }
            let deletes_again = op.request_txn.is_some() && writes && self.below(4) == 0;
            ops.push(op);
            if deletes_again {
                let (key, range_end) = (key(first).into(), key(slots.start).into());
                let request_delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv });
                let success = vec![RequestOp { request_delete_range, ..Default::default() }];
                let request_txn = Some(TxnRequest { success, ..Default::default() });
                ops.push(RequestOp { request_txn, ..Default::default() });
            }
            if writes && self.below(4) == 0 {
                let request_range = Some(self.random_range());
                ops.push(RequestOp { request_range, ..Default::default() });
            }
        }
        ops
    }

    /// Returns a put of a value that no other write has.
    pub(in crate::workload) fn new_put(&self, key: &str) -> PutRequest {
        let key = key_of(key);
        let value = values::body(self.new_value(&key)).into();
        PutRequest { key: key.into_bytes(), value, ..Default::default() }
    }

    fn random_compare(&self) -> Compare {
        let slot = self.below(KEYS);
        let range_end = if self.below(3) == 0 { key(slot + 2).into() } else { Bytes::new() };
        let result = [EQUAL, GREATER, GREATER, LESS][self.below(4)];
        let compare = Compare { key: key(slot).into(), range_end, result, ..Default::default() };
        match self.below(3) {
            0 => Compare { target: VERSION, version: Some(self.below(4) as i64), ..compare },
            1 => Compare { target: CREATE, create_revision: Some(0), ..compare },
            _ => Compare { target: MOD, mod_revision: Some(self.recent_revision()), ..compare },
        }
    }

    /// Generates a read of the transactions' keys, or of a group that other clients write.
    fn random_range(&self) -> RangeRequest {
        let prefix =
            if self.below(3) == 0 { self.random_group_keys().1.prefix } else { PREFIX.to_owned() };
        let (key, range_end) = prefix_bounds(&prefix);
        RangeRequest {
            key,
            range_end,
            limit: self.below(4) as i64,
            revision: if self.below(3) == 0 { self.recent_revision() } else { 0 },
            keys_only: self.below(4) == 0,
            ..Default::default()
        }
    }

    fn recent_revision(&self) -> i64 {
        let newest = self.history.borrow().newest_revision;
        newest.saturating_sub(self.below(40) as u64) as i64
    }

    pub(super) fn check_txns(&self, timeline: &Timeline) {
        let revisions = revisions_by_value(timeline);
        for txn in &self.state.borrow().etcd.txns {
            self.findings.checked(1);
            if let Err(problem) = txn.check(timeline, &revisions) {
                self.violation(format!("an etcd call at {} {problem}", txn.node));
            }
        }
    }
}

impl Txn {
    fn check(
        &self,
        timeline: &Timeline,
        revisions: &BTreeMap<ValueId, Revision>,
    ) -> Result<(), String> {
        let applied_at = find_put(&self.request, revisions);
        let (before, response) = match (&self.result, applied_at) {
            (Ok((before, response)), _) => (*before, Some(response)),
            (Err(_), None) => return Ok(()),
            (Err(status), Some(revision)) if status.is_refusal() => {
                return Err(format!(
                    "was refused with {status}, but applied at revision {revision}"
                ));
            }
            (Err(_), Some(revision)) => (revision - 1, None),
        };
        let (expected, changes) = model::evaluate(&self.request, timeline, before);
        if let Some(response) = response.filter(|response| **response != expected) {
            return Err(format!(
                "on revision {before} differs from the model: {response:?} instead of {expected:?}"
            ));
        }
        if changes.is_empty() && applied_at.is_none() {
            return Ok(());
        }
        let recorded = timeline.changes_at(before + 1).iter();
        let actual: Vec<Change> =
            recorded.map(|change| (change.key.clone(), change.record)).collect();
        if actual != changes {
            return Err(format!("on revision {before} changed {actual:?} instead of {changes:?}"));
        }
        Ok(())
    }
}

fn key(slot: usize) -> String {
    format!("{PREFIX}{slot}")
}

/// Returns the revision at which any put of a transaction was applied.
fn find_put(request: &TxnRequest, revisions: &BTreeMap<ValueId, Revision>) -> Option<Revision> {
    request.success.iter().chain(&request.failure).find_map(|op| match &op.request_txn {
        Some(inner) => find_put(inner, revisions),
        None => revisions.get(&values::parse(&op.request_put.as_ref()?.value)?).copied(),
    })
}

/// Removes all headers from a response. Returns whether it reports a change.
fn strip_headers(response: &mut TxnResponse) -> bool {
    response.header = None;
    let mut has_written = false;
    for op in &mut response.responses {
        if let Some(range) = &mut op.response_range {
            range.header = None;
        }
        if let Some(put) = &mut op.response_put {
            put.header = None;
            has_written = true;
        }
        if let Some(delete) = &mut op.response_delete_range {
            delete.header = None;
            has_written |= delete.deleted > 0;
        }
        if let Some(inner) = &mut op.response_txn {
            has_written |= strip_headers(inner);
        }
    }
    has_written
}
