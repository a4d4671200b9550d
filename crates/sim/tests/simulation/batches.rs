//! Write batching: concurrent writes share a log entry, transparently to their clients.

use std::collections::BTreeSet;

use conure_node::actors::messages::RequestError;
use conure_simulation::client as clients;
use conure_simulation::world::World;
use conuredb::types::{Condition, Key, Lifetime, Operation, Outcome, RequestId, Revision};
use futures_util::future::join_all;

use super::{NAMES, start_three_nodes};

/// The number of concurrent writes.
const WRITES: usize = 60;

fn put(number: usize, condition: Condition, len_bytes: usize) -> Operation {
    let key = Key::new(format!("key-{number:02}").into_bytes()).expect("invalid key");
    let value = vec![number as u8; len_bytes].into();
    Operation::Put { key, value, condition, lifetime: Lifetime::Unbounded }
}

/// Sends all writes to one node concurrently.
async fn write_concurrently(
    world: &World,
    node: &str,
    writes: Vec<(Operation, Option<RequestId>)>,
) -> Vec<Result<Outcome, RequestError>> {
    let sent = writes.into_iter().map(|(write, id)| clients::write(world, node, write, id));
    join_all(sent).await
}

fn revision_of(outcome: &Result<Outcome, RequestError>) -> Revision {
    match outcome {
        Ok(Outcome::Put { revision, .. }) => *revision,
        other => panic!("a put returned {other:?}"),
    }
}

/// Returns the last log index of a node.
async fn last_index(world: &World, node: &str) -> u64 {
    clients::status(world, node).await.expect("status request failed").last_log_index
}

#[test]
fn concurrent_writes_share_entries_and_keep_their_own_outcomes() {
    for seed in 0..4 {
        World::run(seed, |world| async move {
            start_three_nodes(&world).await;
            let leader = clients::leader(&world, &NAMES).await;
            let before = last_index(&world, &leader).await;
            // Every third write has a condition that fails.
            let condition = |n: usize| match n % 3 {
                0 => Condition::Present,
                _ => Condition::Absent,
            };
            let writes = (0..WRITES).map(|n| (put(n, condition(n), 5), None)).collect();
            let outcomes = write_concurrently(&world, &leader, writes).await;
            let entries = last_index(&world, &leader).await - before;
            assert!((1..=10).contains(&entries), "seed {seed}: {entries} entries");

            let mut revisions = BTreeSet::new();
            for (number, outcome) in outcomes.iter().enumerate() {
                let record = clients::get_record(&world, "n2", &format!("key-{number:02}")).await;
                let record = record.expect("read failed");
                if number % 3 == 0 {
                    std::assert_matches!(outcome, Ok(Outcome::ConditionFailed { .. }));
                    assert_eq!(record, None);
                    continue;
                }
                let record = record.expect("an acknowledged write is missing");
                assert_eq!(record.mod_revision, revision_of(outcome), "seed {seed}");
                assert_eq!(record.value, vec![number as u8; 5]);
                assert!(revisions.insert(record.mod_revision), "seed {seed}: duplicate revision");
            }
        });
    }
}

#[test]
fn batch_overflows_into_the_next_entry() {
    World::run(5, |world| async move {
        start_three_nodes(&world).await;
        let leader = clients::leader(&world, &NAMES).await;
        // A log entry of a simulated node holds at most 48 KiB.
        let lens = |n: usize| [30_000, 9_000, 10][n % 3];
        let writes = (0..WRITES).map(|n| (put(n, Condition::None, lens(n)), None)).collect();
        let outcomes = write_concurrently(&world, &leader, writes).await;
        let mut revisions: Vec<Revision> = outcomes.iter().map(revision_of).collect();
        revisions.dedup();
        assert_eq!(revisions.len(), WRITES);
        for number in 0..WRITES {
            let value = clients::get(&world, "n3", &format!("key-{number:02}")).await;
            assert_eq!(value.expect("read failed").map(|value| value.len()), Some(lens(number)));
        }
    });
}

#[test]
fn retry_concurrent_with_first_attempt_is_applied_once() {
    World::run(6, |world| async move {
        start_three_nodes(&world).await;
        let leader = clients::leader(&world, &NAMES).await;
        let id = || Some(RequestId { client: "client".into(), sequence: 1 });
        let writes = (0..6).map(|_| (put(0, Condition::None, 3), id())).collect();
        let outcomes = write_concurrently(&world, &leader, writes).await;
        let first = revision_of(&outcomes[0]);
        assert!(outcomes.iter().all(|outcome| revision_of(outcome) == first), "{outcomes:?}");
        let record = clients::get_record(&world, "n1", "key-00").await.expect("read failed");
        assert_eq!(record.map(|record| record.version), Some(1));
    });
}
