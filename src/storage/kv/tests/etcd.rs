//! Tests of the replicated state of etcd's API: member URLs and alarms.

use super::*;

fn apply_payload(kv: &mut Kv, index: u64, payload: Payload) -> Outcome {
    let entry = Entry { id: LogId { term: 1, index }, payload };
    kv.apply(vec![entry]).unwrap().remove(0)
}

fn apply(kv: &mut Kv, index: u64, operation: Operation) -> Outcome {
    apply_payload(kv, index, Payload::Command(Command { time_ms: 1, request_id: None, operation }))
}

#[test]
fn member_urls_are_stored_and_dropped_on_removal() {
    let disk = MemDisk::new();
    let mut kv = open(&disk);
    let members = |members: &[NodeId]| Payload::Membership {
        entry: "opaque".into(),
        members: members.to_vec(),
    };
    let set_url =
        |node_id, url: Option<&str>| Operation::EtcdUrl { node_id, url: url.map(str::to_owned) };
    let urls = |kv: &Kv| Vec::from_iter(kv.etcd().urls.clone());
    let url_entry = |node_id: NodeId, url: &str| (node_id, url.to_owned());
    apply_payload(&mut kv, 1, members(&[1, 2, 3]));
    for (index, node_id, url) in [(2, 1, "a"), (3, 2, "b"), (4, 3, "c"), (5, 2, "d"), (6, 4, "e")] {
        apply(&mut kv, index, set_url(node_id, Some(url)));
    }
    assert_eq!(
        urls(&kv),
        [url_entry(1, "a"), url_entry(2, "d"), url_entry(3, "c")],
        "node 4 is not a member"
    );
    apply(&mut kv, 7, set_url(3, None));
    apply_payload(&mut kv, 8, members(&[1, 3]));
    apply(&mut kv, 9, set_url(2, Some("late")));
    assert_eq!(urls(&kv), [url_entry(1, "a")]);

    let checkpoint = kv.begin_checkpoint().unwrap().expect("the state has changed");
    kv.finish_checkpoint(checkpoint.write()).unwrap();
    drop(kv);
    assert_eq!(urls(&open(&disk)), [url_entry(1, "a")]);
}

#[test]
fn alarms_are_idempotent_and_limited_in_number() {
    let mut kv = open(&MemDisk::new());
    let mut index = 0;
    let mut set = |kind, node_id, is_on| {
        index += 1;
        let outcome =
            apply(&mut kv, index, Operation::SetAlarm { alarm: Alarm { kind, node_id }, is_on });
        (outcome == Outcome::None, kv.etcd().has_no_space())
    };
    use AlarmKind::{Corrupt, NoSpace};
    assert_eq!(set(NoSpace, 0, false), (false, false));
    assert_eq!(set(Corrupt, 0, true), (true, false));
    assert_eq!([set(NoSpace, 0, true), set(NoSpace, 0, true)], [(true, true); 2]);
    for node_id in 1..=MAX_ALARMS as NodeId - 2 {
        assert!(set(NoSpace, node_id, true).0);
    }
    assert!(!set(NoSpace, NodeId::MAX, true).0, "one too many");
    assert!(set(NoSpace, 1, false).0 && set(NoSpace, NodeId::MAX, true).0);
}
