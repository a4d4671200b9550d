//! The bytes of every peer message, and of the records that Raft stores. Peers of level 13 send, and data directories
//! hold, the lines of `golden.txt`, so a line may be added but never changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::TransferLeaderError;
use serde::de::DeserializeOwned;

use super::*;
use crate::actors::messages::snapshot;
use crate::actors::raft::types::{
    self, EncodedBatch, Entry, Membership, PeerNode, RaftLogId, StoredMembership, raft_log_id,
};
use crate::codec;
use crate::storage::kv::terms::TermStart;
use crate::types::{Condition, Key, LeadershipId, Lifetime};

const NODE: NodeId = 0x0102_0304_0506_0708;

/// Returns the name and the value of each variant.
macro_rules! samples {
    ($enum:ident: $($variant:ident $(($($value:tt)*))? $({$($field:tt)*})?,)*) => {
        vec![$((
            concat!(stringify!($enum), "::", stringify!($variant)),
            $enum::$variant $(($($value)*))? $({$($field)*})?,
        )),*]
    };
}

fn id(index: u64) -> RaftLogId {
    raft_log_id(LogId { term: 3, index })
}

fn leader() -> Vote {
    Vote::new_committed(4, NODE)
}

fn membership() -> Membership {
    let node = |id| PeerNode {
        name: format!("n{id}"),
        raft_addr: "r:1".into(),
        http_addr: "h:2".into(),
        wants_vote: id != 3,
    };
    Membership::new(
        vec![[1].into(), [1, 2].into()],
        BTreeMap::from([1, 2, 3].map(|id| (id, node(id)))),
    )
    .unwrap()
}

fn entries() -> Vec<Entry> {
    let batch = EncodedBatch::new(vec![7, 8, 9]);
    let payloads =
        [EntryPayload::Blank, EntryPayload::Normal(batch), EntryPayload::Membership(membership())];
    (301..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload }).collect()
}

fn offer() -> snapshot::SnapshotOffer {
    let last = LogId { term: 3, index: 200 };
    snapshot::SnapshotOffer {
        transfer: 300,
        source: NODE,
        term: 4,
        last,
        meta: "abc".into(),
        expected_bytes: 5,
    }
}

fn history() -> History {
    let start = |term, leadership| TermStart { id: LogId { term, index: 100 * term }, leadership };
    let terms = vec![start(2, None), start(3, Some(LeadershipId(300)))];
    History {
        terms,
        is_partial: true,
        committed: Some(LogId { term: 3, index: 300 }),
        term: 4,
        membership: 5,
    }
}

fn requests() -> Vec<(&'static str, Request)> {
    let append = |entries| AppendEntriesRequest {
        vote: leader(),
        prev_log_id: Some(id(300)),
        entries,
        leader_commit: Some(id(200)),
    };
    let vote = |leadership_transfer| VoteRequest {
        vote: Vote::new(5, NODE),
        last_log_id: Some(id(300)),
        leadership_transfer,
    };
    let last_membership = StoredMembership::new(Some(id(200)), membership());
    let meta = SnapshotMeta { last_log_id: Some(id(300)), last_membership };
    let put = || Operation::Put {
        key: Key::new(Bytes::from("k")).unwrap(),
        value: "v".into(),
        condition: Condition::ModRevision(6),
        lifetime: Lifetime::Unbounded,
    };
    let request_id = || Some(RequestId { client: "c".into(), sequence: 7 });
    let (proposal, trace) = (ProposalId { origin: 8, sequence: 9 }, || Some("t".into()));
    let (timeout, timeout_ms) = (Duration::from_millis(1_500), 1_500);
    let join = Join {
        name: "n".into(),
        raft_addr: "r:1".into(),
        http_addr: "h:2".into(),
        voter: true,
        asked_by: AskedBy::Damaged,
        timeout,
        trace: trace(),
    };
    let opening = Entry {
        log_id: id(301),
        payload: EntryPayload::Normal(EncodedBatch::opening(LeadershipId(300))),
    };
    samples! { Request:
        Append(append(entries())),
        Vote(vote(true)),
        PreVote(vote(false)),
        TransferLeader(TransferLeaderRequest::new(leader(), 2, Some(id(300)))),
        SnapshotBegin,
        SnapshotPiece { transfer: 1, sequence: 2, piece: "abc".into() },
        SnapshotEnd { transfer: 1, vote: leader(), meta: meta.clone() },
        Write { operation: put(), request_id: request_id(), timeout_ms, trace: trace() },
        ReadIndex { timeout_ms },
        Join(join),
        Remove(Remove { name: "n".into(), timeout, trace: trace() }),
        Transfer(Transfer { name: "n".into(), timeout, trace: None }),
        Invite { cluster_id: ClusterId(1 << 100), replaces: Some(NODE) },
        Standing { node_id: NODE },
        Removed { node_id: NODE },
        LogRegressed { node_id: NODE, acknowledged: 300 },
        AskClock,
        AskLease,
        AskGone { leader: NODE },
        Succeed { leader: 2, vote: vote(true) },
        AskTerm,
        TrackedWrite { operation: put(), id: proposal, term: 4, timeout_ms, trace: trace() },
        ReadIndexInTerm { term: 4, timeout_ms },
        Heartbeat(append(Vec::new())),
        CheckIn { term: 4, is_full: true },
        Relayed(NodeRequest::SetLogFilter("info".into())),
        AssignId { claimant: 2, node_id: NODE },
        SelfJoin { voter: false, asked_by: AskedBy::Node, is_initial: true },
        Members,
        Report,
        Lineage,
        AskApplied { is_stalled: true },
        Outlook(Depth::Restart),
        ReadApplied { first: 200, end: 300 },
        ClientWrite {
            operation: put(), request_id: request_id(), tracking: Some((proposal, 4)),
            connection: 10, number: 11, timeout_ms, trace: trace()
        },
        Withdraw { number: 11 },
        ReadDelayed { index: 300 },
        Padding("abc".into()),
        TestLinks { len_bytes: 300, limit_ms: 11 },
        SnapshotOffer(offer()),
        SnapshotResume { transfer: 300 },
        ReceiverState,
        SnapshotSource { transfer: 300 },
        Drain,
        Protections,
        FromLeader(history(), LeaderRequest::Append(append(vec![opening]))),
        FromLeader(history(), LeaderRequest::Heartbeat(append(Vec::new()))),
        FromLeader(history(), LeaderRequest::SnapshotEnd { transfer: 1, vote: leader(), meta }),
        CompareHistory(history()),
        Intent,
    }
}

fn responses() -> Vec<(&'static str, Response)> {
    let [admission, sync, followers, apply] = [1, 2, 3, 4].map(Duration::from_secs);
    let phases = WritePhases { admission, sync, followers, apply };
    let members = types::members(&StoredMembership::new(None, membership()));
    let last = Some(LogId { term: 3, index: 300 });
    let vote_changed =
        TransferLeaderError::VoteChanged { expected: leader(), actual: Vote::new(5, 2) };
    let not_flushed = TransferLeaderError::LogNotFlushed { expected: Some(id(300)), actual: None };
    let pending = snapshot::PendingSnapshot {
        offer: offer(),
        received_bytes: 7,
        is_complete: true,
        idle_ms: 8,
    };
    samples! { Response:
        Append(AppendEntriesResponse::HigherVote(leader())),
        Vote(VoteResponse::new(Vote::new(5, NODE), Some(id(300)), true)),
        TransferLeader(Ok(())),
        TransferLeader(Err(vote_changed)),
        TransferLeader(Err(not_flushed)),
        SnapshotBegun { transfer: 1 },
        SnapshotPieceTaken,
        SnapshotEnd(SnapshotResponse::new(leader())),
        Written(Outcome::Put { revision: 7, create_revision: 6, version: 2 }),
        ReadIndex { index: 300 },
        Done,
        Invited { node_id: NODE },
        Standing(MemberStanding::NotMember),
        Failed(RequestError::SlowWatcher),
        Clock { wall_ms: 1 << 40, log_ms: Some(1 << 41) },
        Lease { reads: true },
        Gone { last },
        Term(4),
        Heartbeat { response: AppendEntriesResponse::Success, promise_ms: 1_000 },
        CheckIn { index: 300, full_members: vec![2, NODE] },
        GoneAndFull { last },
        Relayed("{}".into()),
        Members(Some(Members { leader: members.first().cloned(), members })),
        Report("{}".into()),
        Lineage("{}".into()),
        Applied { end: 300 },
        Outlook("{}".into()),
        Entries(vec![(3, "abc".into())]),
        Reached(vec![2, 3]),
        SnapshotPosition(Some(codec::decode(&[1, 2, 3, 4, 5, 1, 6, 1, b'k', 7]).unwrap())),
        ReceiverState(snapshot::ReceiverState { applied: last, pending: Some(pending) }),
        SnapshotSource { has_it: true },
        CheckInWithLog { index: 300, full_members: vec![2], needed_by_members: vec![10, 11], needed_after_snapshot: Some(9) },
        Drain { is_complete: true },
        Protections("{}".into()),
        History(history()),
        HistoryNeeded,
        Forked,
        Intent("{}".into()),
        WrittenSlowly { outcome: Outcome::Deleted { count: 1, revision: 7 }, phases: Box::new(phases) },
    }
}

fn errors() -> Vec<(&'static str, RequestError)> {
    samples! { RequestError:
        NoLeader { reason: "a".into() },
        NotReady { reason: "a".into() },
        NotLeader { leader_name: "a".into(), leader_raft: "b".into(), leader_http: "c".into() },
        TimedOut { waiting_for: "a".into() },
        OutcomeUnknown { reason: "a".into() },
        TooStale { age_ms: 2, max_ms: 1 },
        StorageFull { detail: "a".into() },
        NodeConflict { detail: "a".into() },
        UnknownNode { name: "a".into(), members: "b".into() },
        Refused { detail: "a".into() },
        RevisionTrimmed { oldest: 1, revision: 2 },
        SlowWatcher,
        Storage { detail: "a".into() },
        Forbidden { detail: "a".into() },
    }
}

fn line(name: &str, bytes: &[u8]) -> String {
    format!("{name} {}\n", String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))))
}

/// Returns the lines of an enum. Checks that each sample is decoded again, and that every variant has one.
fn lines<T: Serialize + DeserializeOwned>(samples: Vec<(&str, T)>) -> String {
    let (mut text, mut tags) = (String::new(), BTreeSet::new());
    for (name, sample) in samples {
        let bytes = codec::encode(&sample).unwrap();
        assert_eq!(codec::encode(&codec::decode::<T>(&bytes).unwrap()).unwrap(), bytes, "{name}");
        tags.insert(bytes[0]);
        text += &line(name, &bytes);
    }
    let error = codec::decode::<T>(&[250]).err().unwrap().to_string();
    assert!(
        error.contains(&format!("0 <= i < {}", tags.len())),
        "a variant has no sample: {error}"
    );
    text
}

fn stored_line<T: format::Format + PartialEq>(name: &str, value: &T) -> String {
    let bytes = format::encode(value).unwrap();
    assert!(format::decode::<T>(&bytes).unwrap() == *value, "{name}");
    line(name, &bytes)
}

#[test]
fn messages_and_records_have_their_recorded_bytes() {
    let actual = [
        lines(requests()),
        lines(responses()),
        lines(errors()),
        lines(samples! { AppendEntriesResponse:
            Success, PartialSuccess(Some(id(300))), Conflict, HigherVote(leader()),
            ConflictWithHint(vec![id(200), id(300)]),
        }),
        lines(samples! { NodeRequest:
            Status, Stats, Health, Metrics, Compact, LogFilter, SetLogFilter("info".into()),
            Top { by: codec::decode(&[1]).unwrap(), duration: Duration::from_secs(2) },
        }),
        lines(samples! { MemberStanding: Member, NotMember, Unknown, }),
        lines(samples! { AskedBy: Operator, Node, Damaged, }),
        lines(samples! { Depth: Periodic, Current, Restart, }),
        entries().iter().map(|entry| stored_line("Entry", entry)).collect(),
        stored_line("Vote", &leader()),
        stored_line("Membership", &membership()),
    ]
    .concat();
    let expected = BTreeSet::from_iter(include_str!("golden.txt").lines());
    let differences = &BTreeSet::from_iter(actual.lines()) ^ &expected;
    assert!(
        differences.is_empty(),
        "these lines differ:\n{}",
        Vec::from_iter(differences).join("\n")
    );
}

#[test]
fn response_that_would_overflow_is_out_of_range() {
    assert!(Response::Clock { wall_ms: 1 << 45, log_ms: None }.is_in_range());
    assert!(!Response::Clock { wall_ms: 0, log_ms: Some(1 << 63) }.is_in_range());
    assert!(!Response::ReadIndex { index: u64::MAX }.is_in_range());
}
