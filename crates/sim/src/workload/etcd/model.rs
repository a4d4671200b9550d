//! A model of etcd's `Txn`, evaluated on the timeline.
//!
//! Given a request and the revision before it, the model predicts the whole response and the changes of the next revision.
//! It shares no code with the server.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::timeline::{RecordInfo, Timeline};
use crate::values;
use conuredb::etcd::proto::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use conuredb::types::{Expiry, Key, KeyRange, Revision};

/// Values of `Compare::result`.
pub const EQUAL: i32 = 0;
pub const GREATER: i32 = 1;
pub const LESS: i32 = 2;

/// Values of `Compare::target`.
pub const VERSION: i32 = 0;
pub const CREATE: i32 = 1;
pub const MOD: i32 = 2;

/// A key and its new record, or `None` if it was deleted.
pub type Change = (Key, Option<RecordInfo>);

/// Returns the response, without headers, and the changes of a transaction that runs right after revision `before`.
pub fn evaluate(
    request: &TxnRequest,
    timeline: &Timeline,
    before: Revision,
) -> (TxnResponse, Vec<Change>) {
    let mut model = Model { timeline, before, changes: Vec::new() };
    (model.txn(request), model.changes)
}

/// Returns a record as the etcd API shows it.
pub fn key_value(key: &Key, record: &RecordInfo) -> KeyValue {
    KeyValue {
        key: key.clone().into_bytes(),
        create_revision: record.create_revision as i64,
        mod_revision: record.revision as i64,
        version: record.version as i64,
        value: values::body(record.value).into(),
        lease: record.expiry.lease().map_or(0, |id| id.number() as i64),
    }
}

struct Model<'a> {
    timeline: &'a Timeline,
    before: Revision,
    changes: Vec<Change>,
}

impl Model<'_> {
    fn txn(&mut self, request: &TxnRequest) -> TxnResponse {
        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &request.success } else { &request.failure };
        let responses = branch.iter().map(|op| self.op(op)).collect();
        TxnResponse { header: None, succeeded, responses }
    }

    /// Evaluates a comparison against the state before the outermost transaction, even if it belongs to a nested one.
    fn holds(&self, compare: &Compare) -> bool {
        let holds_for = |record: Option<&RecordInfo>| {
            let (actual, operand) = match compare.target {
                VERSION => (record.map(|it| it.version), compare.version),
                CREATE => (record.map(|it| it.create_revision), compare.create_revision),
                _ => (record.map(|it| it.revision), compare.mod_revision),
            };
            let (actual, operand) = (actual.unwrap_or(0) as i64, operand.unwrap_or(0));
            match compare.result {
                EQUAL => actual == operand,
                GREATER => actual > operand,
                _ => actual < operand,
            }
        };
        let range = key_range(&compare.key, &compare.range_end);
        let records = self.timeline.records_at(&range, self.before);
        if records.is_empty() { holds_for(None) } else { records.values().map(Some).all(holds_for) }
    }

    fn op(&mut self, op: &RequestOp) -> ResponseOp {
        ResponseOp {
            response_range: op.request_range.as_ref().map(|range| self.range(range)),
            response_put: op.request_put.as_ref().map(|put| self.put(put)),
            response_delete_range: op.request_delete_range.as_ref().map(|it| self.delete(it)),
            response_txn: op.request_txn.as_ref().map(|txn| self.txn(txn)),
        }
    }

    fn range(&self, request: &RangeRequest) -> RangeResponse {
        let range = key_range(&request.key, &request.range_end);
        let records = match request.revision {
            0 => self.current(&range),
            revision => self.timeline.records_at(&range, revision as Revision),
        };
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let mut kvs: Vec<_> = records.iter().take(limit).map(|(k, it)| key_value(k, it)).collect();
        if request.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        let (more, count) = (records.len() > limit, records.len() as i64);
        RangeResponse { header: None, kvs, more, count }
    }

    fn put(&mut self, request: &PutRequest) -> PutResponse {
        let key = Key::new(request.key.clone()).expect("the workload sends valid keys");
        let previous = self.current(&KeyRange::only(&key)).remove(&key);
        let revision = self.before + 1;
        let record = RecordInfo {
            value: values::parse(&request.value).expect("the workload sends its own values"),
            version: previous.map_or(1, |it| it.version + 1),
            create_revision: previous.map_or(revision, |it| it.create_revision),
            revision,
            expiry: Expiry::Never,
        };
        let prev_kv = previous.filter(|_| request.prev_kv).map(|it| key_value(&key, &it));
        self.changes.push((key, Some(record)));
        PutResponse { header: None, prev_kv }
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let records = self.current(&key_range(&request.key, &request.range_end));
        let deleted = records.len() as i64;
        let previous = records.iter().filter(|_| request.prev_kv);
        let prev_kvs = previous.map(|(key, record)| key_value(key, record)).collect();
        self.changes.extend(records.into_keys().map(|key| (key, None)));
        DeleteRangeResponse { header: None, deleted, prev_kvs }
    }

    /// Returns the records of a range, including the transaction's own changes so far.
    fn current(&self, range: &KeyRange) -> BTreeMap<Key, RecordInfo> {
        let mut records = self.timeline.records_at(range, self.before);
        for (key, record) in self.changes.iter().filter(|(key, _)| range.contains(key.as_bytes())) {
            match record {
                Some(record) => records.insert(key.clone(), *record),
                None => records.remove(key),
            };
        }
        records
    }
}

fn key_range(key: &Bytes, end: &Bytes) -> KeyRange {
    let end = if end.is_empty() { [key, &[0][..]].concat().into() } else { end.clone() };
    KeyRange { start: key.clone(), end: Some(end) }
}
