//! Random requests. Keys, leases and revisions are few, so that requests meet.

use bytes::Bytes;
use conuredb::etcd::proto::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::differences;
use super::request::Request;

/// What can be asked for. A server that has not all of it yet is asked for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
    Lease,
    /// One watch of everything for the whole run, and others that begin in the past.
    Watch,
}

const KEYS: [&[u8]; 12] =
    [b"\x01", b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"c", b"d", b"e", b"\xff", b"\xff\xff"];
const VALUES: [&str; 6] = ["", "0", "1", "10", "2", "a longer one"];
const LEASES: [i64; 5] = [1, 2, 0x7b, i64::MAX, -5];

/// Time to live from here on, in seconds: no lease ends by itself.
const LONG_S: i64 = 1_000_000;

/// The longest list that a transaction may have.
const MAX_OPS: usize = 128;

pub struct Generator {
    random: StdRng,
    calls: Vec<Call>,
    /// The store's revision a moment ago.
    pub now: i64,
    /// The last revision that the past was compacted to.
    floor: i64,
    /// Whether a compaction to revision 0 was asked for: etcd alone refuses the second.
    has_compacted_to_0: bool,
}

impl Generator {
    pub fn new(seed: u64, calls: &[Call]) -> Generator {
        Generator {
            random: StdRng::seed_from_u64(seed),
            calls: calls.to_vec(),
            now: 1,
            floor: 0,
            has_compacted_to_0: false,
        }
    }

    pub fn request(&mut self) -> Request {
        let weight = |call: &Call| match call {
            Call::Range | Call::Put | Call::Txn => 30.0,
            Call::DeleteRange | Call::Lease => 8.0,
            Call::Compact => 0.3,
            // etcd lets it wait for 100 ms.
            Call::Watch => 0.1,
        };
        loop {
            let call = *self.calls.choose_weighted(&mut self.random, weight).expect("a call");
            let request = match call {
                Call::Range => Request::Range(self.range()),
                Call::Put => Request::Put(self.put()),
                Call::DeleteRange => Request::DeleteRange(self.delete()),
                Call::Txn => Request::Txn(self.txn(0)),
                Call::Compact => self.compact(),
                Call::Lease => self.lease(),
                Call::Watch => Request::Watch(self.beginning()),
            };
            if !differences::is_left_out(&request) {
                return request;
            }
        }
    }

    /// True once in so many times.
    fn once_in(&mut self, times: u32) -> bool {
        self.random.random_ratio(1, times)
    }

    fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all.choose(&mut self.random).expect("one at least").clone()
    }

    fn key(&mut self) -> Bytes {
        match self.once_in(200) {
            true => Bytes::new(),
            false => Bytes::from_static(self.one_of(&KEYS)),
        }
    }

    /// A key, a range that may be empty, all from a key on, or all keys.
    fn span(&mut self) -> (Bytes, Bytes) {
        let rest = Bytes::from_static(b"\0");
        match self.random.random_range(0..10) {
            0..5 => (self.key(), Bytes::new()),
            5..8 => (self.key(), self.key()),
            8 => (self.key(), rest),
            _ => (rest.clone(), rest),
        }
    }

    /// A revision of the past, of the present, or one to come; also one that is none.
    fn revision(&mut self) -> i64 {
        match self.random.random_range(0..20) {
            0 => self.now + self.random.random_range(1..200),
            1 => self.floor + self.random.random_range(-2..3),
            2 => self.random.random_range(-1..3),
            _ => (self.now - self.random.random_range(0..60)).max(1),
        }
    }

    /// Where a watch begins: often with the first revision that is left.
    fn beginning(&mut self) -> i64 {
        let revision = if self.once_in(3) { self.floor } else { self.revision() };
        revision.max(1)
    }

    /// Mostly none.
    fn bound(&mut self) -> i64 {
        if self.once_in(6) { self.revision() } else { 0 }
    }

    fn range(&mut self) -> RangeRequest {
        let (key, range_end) = self.span();
        let mut range = RangeRequest {
            key,
            range_end,
            limit: if self.once_in(3) { self.random.random_range(-1..6) } else { 0 },
            revision: if self.once_in(3) { self.revision() } else { 0 },
            sort_order: self.random.random_range(0..3),
            sort_target: self.random.random_range(0..5),
            serializable: self.once_in(4),
            keys_only: self.once_in(5),
            count_only: self.once_in(8),
            min_mod_revision: self.bound(),
            max_mod_revision: self.bound(),
            min_create_revision: self.bound(),
            max_create_revision: self.bound(),
        };
        differences::make_plain(&mut range);
        range
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.once_in(10), self.once_in(10));
        // A value or a lease that is given and ignored is an error.
        let has_value = !ignore_value || self.once_in(10);
        let has_lease = self.once_in(if ignore_lease { 20 } else { 4 });
        PutRequest {
            key: self.key(),
            value: if has_value { self.one_of(&VALUES).into() } else { Bytes::new() },
            lease: if has_lease { self.one_of(&LEASES) } else { 0 },
            prev_kv: self.once_in(2),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.span();
        DeleteRangeRequest { key, range_end, prev_kv: self.once_in(2) }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compares = self.random.random_range(0..3);
        let mut txn = TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.ops(depth),
            failure: self.ops(depth),
        };
        if self.once_in(200) {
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
            0 => {} // None at all, which is an error.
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
        // Without anything to compare with, it is 0 or empty.
        let is_given = !self.once_in(20);
        let given = |target_is: i32, value: i64| (is_given && target == target_is).then_some(value);
        Compare {
            result: self.random.random_range(0..4),
            target,
            key,
            range_end,
            version: given(0, self.random.random_range(0..4)),
            create_revision: given(1, if self.once_in(2) { 0 } else { self.revision() }),
            mod_revision: given(2, self.revision()),
            value: (is_given && target == 3).then(|| self.one_of(&VALUES).into()),
            lease: given(4, if self.once_in(2) { 0 } else { self.one_of(&LEASES) }),
        }
    }

    fn compact(&mut self) -> Request {
        let revision = match self.revision() {
            0 if self.floor == 0 && std::mem::replace(&mut self.has_compacted_to_0, true) => -1,
            revision => revision,
        };
        if (self.floor..=self.now).contains(&revision) {
            self.floor = revision;
        }
        Request::Compact(CompactionRequest { revision, physical: self.once_in(2) })
    }

    fn lease(&mut self) -> Request {
        let id = self.one_of(&LEASES);
        match self.random.random_range(0..20) {
            0..9 => {
                let too_long = self.once_in(30).then_some(9_000_000_001);
                let ttl = too_long.unwrap_or(self.random.random_range(LONG_S..100 * LONG_S));
                Request::LeaseGrant(LeaseGrantRequest { ttl, id })
            }
            9..14 => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            14..19 => {
                let keys = self.once_in(2);
                Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys })
            }
            _ => Request::LeaseLeases(LeaseLeasesRequest {}),
        }
    }
}
