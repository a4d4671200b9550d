//! Range options: sort order, filters, limit, and which fields are returned.

use conuredb::etcd::proto::*;

use crate::etcd::client::{Client, get, put, revision};
use crate::etcd::server::Server;
use crate::etcd::txn::{txn_of, write};

const NONE: i32 = 0;
const ASCEND: i32 = 1;
const DESCEND: i32 = 2;
const KEY: i32 = 0;
const VERSION: i32 = 1;
const CREATE: i32 = 2;
const MOD: i32 = 3;
const VALUE: i32 = 4;

/// Writes four keys whose order differs for each sort target:
///
/// | key | version | create | mod | value |
/// |---|---|---|---|---|
/// | a | 1 | 3rd | 1st | 2 |
/// | b | 3 | 1st | 4th | 3 |
/// | c | 1 | 4th | 2nd | 1 |
/// | d | 2 | 2nd | 3rd | 4 |
async fn fill(client: &mut Client) -> Vec<i64> {
    let mut revisions = Vec::new();
    let writes = [
        ("r/b", "0"),
        ("r/d", "0"),
        ("r/b", "0"),
        ("r/a", "2"),
        ("r/c", "1"),
        ("r/d", "4"),
        ("r/b", "3"),
    ];
    for (key, value) in writes {
        revisions.push(revision(&client.put(put(key, value)).await.header));
    }
    revisions
}

fn full_range() -> RangeRequest {
    RangeRequest { range_end: "r0".into(), ..get("r/") }
}

/// Returns the last letter of each key, followed by `+` if there are more keys, and the count.
fn summarize(response: &RangeResponse) -> (String, i64) {
    let last = |kv: &KeyValue| char::from(*kv.key.last().unwrap());
    let keys: String = response.kvs.iter().map(last).collect();
    (keys + if response.more { "+" } else { "" }, response.count)
}

#[tokio::test]
async fn range_is_filtered_sorted_and_limited_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let revisions = fill(&mut client).await;
    let sorted = |sort_target, sort_order| RangeRequest { sort_target, sort_order, ..full_range() };
    let rows = [
        (full_range(), "abcd"),
        (RangeRequest { limit: 2, ..full_range() }, "ab+"),
        (RangeRequest { limit: 4, ..full_range() }, "abcd"),
        (sorted(KEY, DESCEND), "dcba"),
        (RangeRequest { limit: 1, ..sorted(KEY, DESCEND) }, "d+"),
        (sorted(CREATE, ASCEND), "bdac"),
        (sorted(CREATE, NONE), "bdac"),
        (sorted(CREATE, DESCEND), "cadb"),
        (sorted(MOD, ASCEND), "acdb"),
        (sorted(VALUE, ASCEND), "cabd"),
        (RangeRequest { limit: 2, ..sorted(VALUE, DESCEND) }, "db+"),
        (RangeRequest { limit: 3, ..sorted(VERSION, ASCEND) }, "acd+"),
        (RangeRequest { keys_only: true, ..sorted(VALUE, ASCEND) }, "cabd"),
        (RangeRequest { min_mod_revision: revisions[5], ..full_range() }, "bd"),
        (RangeRequest { max_mod_revision: revisions[4], ..full_range() }, "ac"),
        (
            RangeRequest {
                min_create_revision: revisions[1],
                max_create_revision: revisions[3],
                ..full_range()
            },
            "ad",
        ),
        (RangeRequest { min_mod_revision: revisions[4], limit: 1, ..sorted(MOD, DESCEND) }, "b+"),
        (RangeRequest { min_mod_revision: revisions[4], limit: 3, ..sorted(KEY, DESCEND) }, "dcb"),
        (RangeRequest { serializable: true, ..full_range() }, "abcd"),
        (RangeRequest { limit: -1, revision: -1, ..full_range() }, "abcd"),
    ];
    for (request, keys) in rows {
        let response = client.range(request.clone()).await;
        assert_eq!(summarize(&response), (keys.to_owned(), 4), "{request:?}");
        let has_no_values = response.kvs.iter().all(|kv| kv.value.is_empty());
        assert_eq!(has_no_values, request.keys_only, "{request:?}");
    }

    let historical = client.range(RangeRequest { revision: revisions[3], ..full_range() }).await;
    assert_eq!(summarize(&historical), ("abd".to_owned(), 3));
    let counted = RangeRequest { count_only: true, limit: 1, ..full_range() };
    assert_eq!(summarize(&client.range(counted).await), (String::new(), 4));
}

#[tokio::test]
async fn count_spans_batches_and_skips_deleted_keys() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut filled = 0;
    for batch in 0..24 {
        let key = |number| format!("r/{batch:02}{number:03}").into();
        let puts = (0..128).map(|number| write(PutRequest { key: key(number), ..put("", "") }));
        filled = revision(&client.txn(txn_of(puts.collect())).await.header);
    }
    let deletion =
        DeleteRangeRequest { key: "r/07".into(), range_end: "r/15".into(), ..Default::default() };
    assert_eq!(client.delete(deletion).await.deleted, 1_024);
    let page = RangeRequest { limit: 2, ..full_range() };
    for (request, keys, count) in [
        (RangeRequest { count_only: true, ..full_range() }, "", 2_048),
        (page.clone(), "01+", 2_048),
        (RangeRequest { sort_order: DESCEND, ..page.clone() }, "76+", 2_048),
        (RangeRequest { revision: filled, ..page.clone() }, "01+", 3_072),
        (RangeRequest { revision: filled - 1, ..page.clone() }, "01+", 2_944),
        (RangeRequest { min_mod_revision: filled, ..page.clone() }, "01+", 2_048),
    ] {
        assert_eq!(summarize(&client.range(request).await), (keys.to_owned(), count));
    }
    // Exactly as many keys pass the filter as the limit allows.
    let first = RangeRequest { max_mod_revision: filled - 23, limit: 128, ..full_range() };
    let response = client.range(first).await;
    assert_eq!((response.kvs.len(), response.more, response.count), (128, false, 2_048));
}

#[tokio::test]
async fn range_end_bounds_the_range_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    fill(&mut client).await;
    let between =
        |key: &'static str, end: &'static str| RangeRequest { range_end: end.into(), ..get(key) };
    for (request, keys, count) in [
        (get("r/b"), "b", 1),
        (get("r/"), "", 0),
        (between("r/b", "r/d"), "bc", 2),
        (between("r/d", "r/b"), "", 0),
        (between("r/b", "r/b"), "", 0),
    ] {
        assert_eq!(summarize(&client.range(request).await), (keys.to_owned(), count));
    }
    let rest = client.range(between("r/b", "\0")).await;
    assert!(summarize(&rest).0.starts_with("bcd"));
    let everything = client.range(between("\0", "\0")).await;
    assert!(everything.count >= 4);
}
