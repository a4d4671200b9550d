//! Tests of iterating over records in change order.

use super::*;
use crate::storage::kv::by_change::MeasuredRecord;

/// Lists the records in change order, measuring each by the length of its value.
fn in_order(state: &KvSnapshot, round_bytes: usize) -> Vec<MeasuredRecord> {
    let mut records = state.by_change(|key, record, value_bytes| {
        assert!(record.value.is_empty() && !key.is_empty());
        value_bytes
    });
    records.round_bytes = round_bytes;
    records.map(|measured| measured.unwrap()).collect()
}

#[test]
fn records_are_in_change_order_for_any_round_size() {
    let mut driver = Driver::new();
    assert_eq!(in_order(&driver.snapshot(), 1), []);
    for n in 0..200 {
        let name = format!("{:02}", n * 37 % 90);
        let operation = match n % 7 {
            3 => Operation::DeleteRange { range: KeyRange::prefix(name[..1].to_owned()) },
            // One value is too large for a leaf.
            _ => put(&name, &"v".repeat(if n == 198 { 9_000 } else { n }), Condition::None),
        };
        driver.apply(operation);
    }
    let state = driver.snapshot();
    let mut expected: Vec<(u64, Key, usize)> = state
        .records(&KeyRange::default(), false, false)
        .map(|pair| pair.unwrap())
        .map(|(key, record)| (record.mod_revision, key, record.value.len()))
        .collect();
    expected.sort_unstable();
    assert!(expected.len() > 20 && expected.iter().any(|(.., len_bytes)| *len_bytes == 9_000));
    for round_bytes in [1, 300, 1 << 20] {
        let measured = in_order(&state, round_bytes).into_iter();
        let measured = measured.map(|it| (it.change.revision, it.key, it.len_bytes));
        assert_eq!(measured.collect::<Vec<_>>(), expected, "{round_bytes} bytes per round");
    }
}
