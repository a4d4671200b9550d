//! A random request generator. It uses few keys, leases and revisions, so that requests interact.

use bytes::Bytes;
use conuredb::etcd::proto::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::differences;
use super::request::Request;

/// A kind of request. A run can be restricted to the kinds that a server supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Lease,
    /// One watch of all keys for the whole run, plus watches that start at past revisions.
    Watch,
}

const KEYS: [&[u8]; 12] =
    [b"\x01", b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"c", b"d", b"e", b"\xff", b"\xff\xff"];
const VALUES: [&str; 6] = ["", "0", "1", "10", "2", "a longer one"];
const LEASES: [i64; 5] = [1, 2, 0x7b, i64::MAX, -5];

/// The minimum TTL in seconds, long enough that no lease expires during a run.
const MIN_TTL_SECONDS: i64 = 1_000_000;

/// The maximum length of each list in a transaction.
const MAX_OPS: usize = 128;

pub struct Generator {
    random: StdRng,
    calls: Vec<Call>,
    /// A recent revision of the store.
    pub current_revision: i64,
    /// The revision of the last compaction.
    compacted_revision: i64,
    /// Whether a compaction to revision 0 was requested. It must not be repeated: etcd refuses a second one, and
    /// ConureDB does not.
    has_compacted_to_0: bool,
}

impl Generator {
    pub fn new(seed: u64, calls: &[Call]) -> Generator {
        Generator {
            random: StdRng::seed_from_u64(seed),
            calls: calls.to_vec(),
            current_revision: 1,
            compacted_revision: 0,
            has_compacted_to_0: false,
        }
    }

    pub fn request(&mut self) -> Request {
        let weight = |call: &Call| match call {
            Call::Range | Call::Put | Call::Txn => 30.0,
            Call::DeleteRange | Call::Lease => 8.0,
            Call::Compact => 0.3,
            // Rare, because etcd delays a watch that starts at a past revision by 100 ms.
            Call::Watch => 0.1,
        };
        loop {
            let call = *self.calls.choose_weighted(&mut self.random, weight).unwrap();
            let request = match call {
                Call::Range => Request::Range(self.range()),
                Call::Put => Request::Put(self.put()),
                Call::DeleteRange => Request::DeleteRange(self.delete()),
                Call::Txn => Request::Txn(self.txn(0)),
                Call::Compact => self.compact(),
                Call::Lease => self.lease(),
                Call::Watch => Request::Watch(self.watch_start()),
            };
            if !differences::is_excluded(&request) {
                return request;
            }
        }
    }

    /// Returns true with a probability of one in `times`.
    fn one_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    fn one_of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.random).unwrap().clone()
    }

    fn key(&mut self) -> Bytes {
        match self.one_in(200) {
            true => Bytes::new(),
            false => Bytes::from_static(self.one_of(&KEYS)),
        }
    }

    /// Returns a single key, a possibly empty range, an open-ended range, or all keys.
    fn span(&mut self) -> (Bytes, Bytes) {
        let unbounded = Bytes::from_static(b"\0");
        match self.random.random_range(0..10) {
            0..5 => (self.key(), Bytes::new()),
            5..8 => (self.key(), self.key()),
            8 => (self.key(), unbounded),
            _ => (unbounded.clone(), unbounded),
        }
    }

    /// Returns a past, current, future or invalid revision.
    fn revision(&mut self) -> i64 {
        match self.random.random_range(0..20) {
            0 => self.current_revision + self.random.random_range(1..200),
            1 => self.compacted_revision + self.random.random_range(-2..3),
            2 => self.random.random_range(-1..3),
            _ => (self.current_revision - self.random.random_range(0..60)).max(1),
        }
    }

    /// Returns the start revision of a watch, often the oldest retained one.
    fn watch_start(&mut self) -> i64 {
        let revision = if self.one_in(3) { self.compacted_revision } else { self.revision() };
        revision.max(1)
    }

    /// Returns a bound for a revision filter, usually 0 for no bound.
    fn bound(&mut self) -> i64 {
        if self.one_in(6) { self.revision() } else { 0 }
    }

    /// Returns a value of an enum with `count` variants, or rarely an invalid one.
    fn variant(&mut self, count: i32) -> i32 {
        if self.one_in(200) { count } else { self.random.random_range(0..count) }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span();
        let mut range = RangeRequest {
            key,
            range_end,
            limit: if self.one_in(3) { self.random.random_range(-1..6) } else { 0 },
            revision: if self.one_in(3) { self.revision() } else { 0 },
            sort_order: self.variant(3),
            sort_target: self.variant(5),
            serializable: self.one_in(4),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: self.bound(),
            max_mod_revision: self.bound(),
            min_create_revision: self.bound(),
            max_create_revision: self.bound(),
        };
        differences::restrict_range(&mut range);
        range
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(10), self.one_in(10));
        // Supplying a value or lease together with its ignore flag is an error.
        let has_value = !ignore_value || self.one_in(10);
        let has_lease = self.one_in(if ignore_lease { 20 } else { 4 });
        PutRequest {
            key: self.key(),
            value: if has_value { self.one_of(&VALUES).into() } else { Bytes::new() },
            lease: if has_lease { self.one_of(&LEASES) } else { 0 },
            prev_kv: self.one_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.span();
        DeleteRangeRequest { key, range_end, prev_kv: self.one_in(2) }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compares = self.random.random_range(0..3);
        let mut txn = TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.ops(depth),
            failure: self.ops(depth),
        };
        if self.one_in(200) {
            let count = self.random.random_range(MAX_OPS - 2..MAX_OPS + 3);
            let read =
                RangeRequest { key: self.key(), count_only: true, ..RangeRequest::default() };
            txn.success =
                vec![RequestOp { request_range: Some(read), ..RequestOp::default() }; count];
        }
        txn
    }

    fn ops(&mut self, depth: u32) -> Vec<RequestOp> {
        (0..self.random.random_range(0..4)).map(|_| self.op(depth)).collect()
    }

    fn op(&mut self, depth: u32) -> RequestOp {
        let mut op = RequestOp::default();
        match self.random.random_range(0..100) {
            0 => {} // An empty operation, which is an error.
            1..35 => op.request_range = Some(self.range()),
            35..75 => op.request_put = Some(self.put()),
            75..90 => op.request_delete_range = Some(self.delete()),
            _ if depth < 3 => op.request_txn = Some(self.txn(depth + 1)),
            _ => op.request_range = Some(self.range()),
        }
        op
    }

    fn compare(&mut self) -> Compare {
        let (key, range_end) = self.span();
        let target = self.random.random_range(0..5);
        // A missing operand means 0 or an empty value.
        let has_operand = !self.one_in(20);
        let operand =
            |for_target: i32, value: i64| (has_operand && target == for_target).then_some(value);
        Compare {
            result: self.random.random_range(0..4),
            target,
            key,
            range_end,
            version: operand(0, self.random.random_range(0..4)),
            create_revision: operand(1, if self.one_in(2) { 0 } else { self.revision() }),
            mod_revision: operand(2, self.revision()),
            value: (has_operand && target == 3).then(|| self.one_of(&VALUES).into()),
            lease: operand(4, if self.one_in(2) { 0 } else { self.one_of(&LEASES) }),
        }
    }

    fn compact(&mut self) -> Request {
        let revision = match self.revision() {
            0 if self.compacted_revision == 0
                && std::mem::replace(&mut self.has_compacted_to_0, true) =>
            {
                -1
            }
            revision => revision,
        };
        if (self.compacted_revision..=self.current_revision).contains(&revision) {
            self.compacted_revision = revision;
        }
        Request::Compact(CompactionRequest { revision, physical: self.one_in(2) })
    }

    fn lease(&mut self) -> Request {
        let id = self.one_of(&LEASES);
        match self.random.random_range(0..20) {
            0..9 => {
                let too_long = self.one_in(30).then_some(9_000_000_001);
                let ttl = too_long
                    .unwrap_or(self.random.random_range(MIN_TTL_SECONDS..100 * MIN_TTL_SECONDS));
                Request::LeaseGrant(LeaseGrantRequest { ttl, id })
            }
            9..14 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            14..19 => {
                let keys = self.one_in(2);
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys })
            }
            _ => Request::LeaseLeases(LeaseLeasesRequest {}),
        }
    }
}
