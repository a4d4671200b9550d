//! Tests of the values that decoding refuses.

use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::actors::raft::types::TypeConfig;

fn id((term, index): (u64, u64)) -> RaftLogId {
    raft_log_id(LogId { term, index })
}

fn blank(at: (u64, u64)) -> Entry {
    Entry { log_id: id(at), payload: EntryPayload::Blank }
}

#[test]
fn append_must_be_part_of_one_log() {
    let is_valid = |previous: Option<_>, entries: &[_], committed| {
        let request = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(3, 1),
            prev_log_id: previous.map(id),
            entries: entries.iter().copied().map(blank).collect(),
            leader_commit: Some(id(committed)),
        };
        decode::<AppendEntriesRequest<TypeConfig>>(&encode(&request).unwrap()).is_ok()
    };
    assert!(is_valid(None, &[(0, 0), (1, 1)], (3, 9)));
    assert!(is_valid(Some((2, 5)), &[(2, 6), (3, 7)], (3, 7)));
    assert!(!is_valid(None, &[(1, 1)], (0, 0)), "no previous entry");
    assert!(!is_valid(Some((2, 5)), &[(2, 6), (2, 8)], (0, 0)), "a gap");
    assert!(!is_valid(Some((2, 5)), &[(1, 6)], (0, 0)), "a falling term");
    assert!(!is_valid(Some((2, 5)), &[(4, 6)], (0, 0)), "a future term");
    assert!(!is_valid(Some((2, 5)), &[], (1, 9)), "a commit beyond the end of its term");
    assert!(!is_valid(Some((2, u64::MAX)), &[], (0, 0)), "an index that would overflow");
}

#[test]
fn invalid_stored_records_are_errors() {
    assert!(decode::<Vote>(&Bytes::from_static(&[4, 0, 1])).is_err());
    assert!(decode::<Vote>(&encode(&Vote::new(u64::MAX, 1)).unwrap()).is_err());
    for membership in [&[0, 0][..], &[1, 0, 0], &[1, 1, 7, 0]] {
        assert!(decode::<Membership>(&Bytes::from_static(membership)).is_err(), "{membership:?}");
    }
    let mut stored = encode_entry(&blank((2, 5))).unwrap();
    assert!(decode_entry(&stored).is_ok());
    stored.id.index += 1;
    assert!(decode_entry(&stored).is_err());
}
