//! Tests of record expiry, which is driven by log entries and the log clock, in bounded steps.

use super::*;
use crate::storage::kv::{ChangeId, ChangeKind, DEADLINES};

fn put_with_ttl(text: &str, ttl_ms: u64) -> Operation {
    let (key, value) = (key(text), Bytes::from_static(b"v"));
    Operation::Put {
        key,
        value,
        condition: Condition::None,
        lifetime: Lifetime::Ttl { ms: ttl_ms },
    }
}

impl Driver {
    /// Applies an operation with the leader timestamp `time_ms`.
    pub(super) fn apply_at(&mut self, time_ms: u64, operation: Operation) -> Outcome {
        let Payload::Command(command) = self.entry(None, operation).payload else { unreachable!() };
        let id = LogId { term: 1, index: self.next_index - 1 };
        let payload = Payload::Command(Command { time_ms, ..command });
        self.kv.apply(vec![Entry { id, payload }]).unwrap().remove(0)
    }

    pub(super) fn deadline_count(&self) -> usize {
        self.snapshot().entries(DEADLINES).count()
    }
}

fn expired(keys: u64, revision: u64) -> Outcome {
    Outcome::Expired { keys, leases: 0, revision }
}

#[test]
fn record_exists_until_a_log_entry_expires_it() {
    let mut driver = Driver::new();
    driver.apply_at(1_000, put_with_ttl("a", 500));
    assert_eq!(driver.snapshot().next_deadline_ms().unwrap(), Some(1_500));
    assert_eq!(driver.apply_at(1_499, Operation::Expire), expired(0, 1));
    // The TTL has elapsed, but no entry has expired the key yet.
    driver.apply_at(1_600, put("b", "", Condition::None));
    let before = driver.snapshot();
    assert_eq!(before.get(&key("a")).unwrap().unwrap().expires_at_ms(), Some(1_500));
    // The log clock does not follow a leader's clock backwards.
    assert_eq!(driver.apply_at(7, Operation::Expire), expired(1, 3));
    assert_eq!(driver.value("a"), None);
    assert!(before.get(&key("a")).unwrap().is_some(), "an earlier snapshot does not change");
    assert!(driver.snapshot().get_at(&key("a"), 2).unwrap().is_some());
    let state = driver.snapshot();
    assert_eq!(state.next_deadline_ms().unwrap(), None);
    let last = state.changes(3, true).unwrap().next().unwrap().unwrap();
    assert_eq!((last.kind, last.key, last.record), (ChangeKind::Expire, key("a"), None));
    assert_eq!(last.previous.unwrap().version, 1);
    let mut versions = state.versions(&key("a"), ChangeId::after_revision(3)).unwrap();
    assert_eq!(versions.next().unwrap().unwrap().kind, ChangeKind::Expire);
    assert_eq!(driver.apply_at(1_600, Operation::Expire), expired(0, 3));
}

#[test]
fn put_replaces_the_deadline_and_delete_removes_it() {
    let mut driver = Driver::new();
    driver.apply_at(0, put_with_ttl("longer", 10));
    driver.apply_at(0, put_with_ttl("longer", 100));
    driver.apply_at(0, put_with_ttl("no ttl", 10));
    driver.apply_at(0, put("no ttl", "", Condition::None));
    driver.apply_at(0, put_with_ttl("gone", 10));
    driver.apply_at(0, Operation::Delete { key: key("gone"), condition: Condition::None });
    driver.apply_at(0, put_with_ttl("refused", 10));
    driver.apply_at(0, put("refused", "", Condition::Absent));
    assert_eq!(driver.deadline_count(), 2);
    assert_eq!(driver.apply_at(50, Operation::Expire), expired(1, 8));
    assert!(driver.value("longer").is_some() && driver.value("no ttl").is_some());
    assert_eq!(driver.apply_at(100, Operation::Expire), expired(1, 9));
    assert_eq!((driver.value("longer"), driver.deadline_count()), (None, 0));
    // The longest key and the latest possible time also get a deadline.
    let longest = "k".repeat(MAX_KEY_BYTES);
    driver.apply_at(u64::MAX - 1, put_with_ttl(&longest, MAX_TTL_MS));
    assert_eq!(driver.snapshot().next_deadline_ms().unwrap(), Some(u64::MAX));
}

#[test]
fn records_expire_in_batches_in_deadline_order() {
    let mut driver = Driver::new();
    let count = 2 * EXPIRE_BATCH_KEYS + 10;
    for n in 0..count {
        driver.apply_at(0, put_with_ttl(&format!("{n:05}"), 1 + (count - n) as u64));
    }
    let batch = EXPIRE_BATCH_KEYS as u64;
    let revision = driver.snapshot().revision();
    assert_eq!(driver.apply_at(10_000, Operation::Expire), expired(batch, revision + 1));
    assert!(
        driver.value("00000").is_some() && driver.value(&format!("{:05}", count - 1)).is_none()
    );
    assert_eq!(driver.apply_at(10_000, Operation::Expire), expired(batch, revision + 2));
    assert_eq!(driver.apply_at(10_000, Operation::Expire), expired(10, revision + 3));
    assert_eq!(driver.apply_at(10_000, Operation::Expire), expired(0, revision + 3));
    assert_eq!(driver.snapshot().records(&KeyRange::default(), false, true).count(), 0);
}

#[test]
fn range_delete_exceeding_retention_keeps_deadlines_of_other_keys() {
    let retention = Retention { changes: 100, bytes: 1 << 30, age_ms: None };
    let mut driver = Driver { kv: open_with(&MemDisk::new(), retention), next_index: 0 };
    driver.apply_at(0, put_with_ttl("a", 10));
    for n in 0..700 {
        let name = format!("k{n:03}");
        driver.apply_at(
            0,
            if n % 2 == 0 { put_with_ttl(&name, 10) } else { put(&name, "", Condition::None) },
        );
    }
    driver.apply_at(0, put_with_ttl("z", 10));
    let range = KeyRange::prefix(&b"k"[..]);
    let deleted = Outcome::Deleted { count: 700, revision: 703 };
    assert_eq!(driver.apply_at(0, Operation::DeleteRange { range }), deleted);
    assert_eq!(driver.deadline_count(), 2);
    assert_eq!(driver.apply_at(10, Operation::Expire), expired(2, 704));
}

#[test]
fn only_the_selected_puts_keep_the_expiry() {
    use crate::types::{Compare, Operand, Relation, Txn, TxnOp};

    let mut driver = Driver::new();
    for name in ["a", "b", "c"] {
        driver.apply_at(1_000, put_with_ttl(name, 500));
    }
    let put =
        |name| TxnOp::Put { key: key(name), value: "new".into(), lifetime: Lifetime::Unbounded };
    let is_absent = Compare { key: key("a"), is: Relation::Equal, to: Operand::Exists(false) };
    let txn =
        Txn::new(vec![is_absent], vec![put("a")], vec![put("a"), put("b"), put("d")]).unwrap();
    driver.apply_at(1_100, Operation::TxnKeepingExpiry { txn, puts: [0, 2, 3].into() });
    driver.apply_at(
        1_200,
        Operation::PutKeepingExpiry {
            key: key("c"),
            value: "new".into(),
            condition: Condition::None,
        },
    );
    let expiry = |name| driver.snapshot().get(&key(name)).unwrap().unwrap().expires_at_ms();
    assert_eq!(["a", "b", "c", "d"].map(expiry), [None, Some(1_500), Some(1_500), None]);
    assert_eq!(driver.apply_at(1_500, Operation::Expire), expired(2, 6));
}
