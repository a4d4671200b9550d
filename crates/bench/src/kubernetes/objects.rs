//! The objects: their keys, their values, and the clients' cached view of them.
//!
//! An object's value is determined by its number and its version, which the server maintains. Any reader can therefore
//! verify it, regardless of which client wrote it.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use conuredb::etcd::proto::{
    Compare, KeyValue, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
};

use super::args::KubernetesArgs;
use crate::data::Values;

/// The number of digits at the end of a key.
const DIGITS: usize = 8;

/// The comparison target `MOD`: the revision of the last change.
const MOD: i32 = 2;

/// The last observed state of an object, which may be stale.
#[derive(Clone, Copy, Default)]
pub struct CachedVersion {
    pub mod_revision: i64,
    pub version: i64,
}

/// All objects of a system.
pub struct Objects {
    values: Values,
    cached: RefCell<Vec<CachedVersion>>,
    per_kind: usize,
    /// The number of acknowledged updates.
    pub updates: Cell<u64>,
}

impl Objects {
    pub fn new(args: &KubernetesArgs) -> Objects {
        Objects {
            values: Values::new(args.object_bytes as usize, args.run.seed),
            cached: RefCell::new(vec![CachedVersion::default(); args.objects as usize]),
            per_kind: args.objects.div_ceil(args.kinds) as usize,
            updates: Cell::new(0),
        }
    }

    pub fn len(&self) -> usize {
        self.cached.borrow().len()
    }

    pub fn kinds(&self) -> usize {
        self.len().div_ceil(self.per_kind)
    }

    /// Returns the numbers of a kind's objects.
    pub fn numbers_of_kind(&self, kind: usize) -> std::ops::Range<usize> {
        kind * self.per_kind..self.len().min((kind + 1) * self.per_kind)
    }

    /// Returns the start and end of a kind's key range.
    pub fn bounds(kind: usize) -> (Bytes, Bytes) {
        // '0' is the byte after '/'.
        let bound = |last| format!("/registry/kind{kind:03}{last}").into();
        (bound('/'), bound('0'))
    }

    pub fn key(&self, number: usize) -> String {
        format!("/registry/kind{:03}/default/{number:0DIGITS$}", number / self.per_kind)
    }

    pub fn value(&self, number: usize, version: i64) -> Bytes {
        self.values.value(number, version as u32)
    }

    pub fn cached(&self, number: usize) -> CachedVersion {
        self.cached.borrow()[number]
    }

    /// Caches the state from a response, unless a newer one is cached: responses may arrive out of order.
    pub fn update_cache(&self, number: usize, observed: CachedVersion) {
        let cached = &mut self.cached.borrow_mut()[number];
        if observed.mod_revision > cached.mod_revision {
            *cached = observed;
        }
    }

    /// Verifies a record and returns the number of its object.
    pub fn check(&self, record: &KeyValue) -> Result<usize, String> {
        let name = record.key.len().checked_sub(DIGITS).map(|at| &record.key[at..]);
        let number = name.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        let number = number.filter(|it| *it < self.len() && self.key(*it).as_bytes() == record.key);
        let number = number.ok_or("the key was never written")?;
        match record.value == self.value(number, record.version) {
            true => Ok(number),
            false => Err(format!("the value does not match version {}", record.version)),
        }
    }

    /// Builds the update transaction of an API server: if the object still has the revision in `cached`, put its next
    /// version; otherwise read the object.
    pub fn update(&self, number: usize, cached: CachedVersion) -> TxnRequest {
        let key: Bytes = self.key(number).into();
        let compare = Compare {
            target: MOD,
            key: key.clone(),
            mod_revision: Some(cached.mod_revision),
            ..Default::default()
        };
        let value = self.value(number, cached.version + 1);
        let put = PutRequest { key: key.clone(), value, ..Default::default() };
        let read = RangeRequest { key, ..Default::default() };
        TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request_put: Some(put), ..Default::default() }],
            failure: vec![RequestOp { request_range: Some(read), ..Default::default() }],
        }
    }
}

/// Returns the record that the failure branch read.
pub fn conflicting_record(responses: Vec<ResponseOp>) -> Option<KeyValue> {
    responses.into_iter().next()?.response_range?.kvs.into_iter().next()
}
