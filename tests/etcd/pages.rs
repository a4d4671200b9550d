//! Paginated lists. The `count` of each page must be the number of keys from the start of that page to the end of the
//! range.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use conuredb::etcd::proto::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tonic::Code;

use crate::etcd::client::{code_and_message, delete, get, put, revision};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::outcomes::serve;
use crate::etcd::range_stream::{collect_chunks, merge_chunks};
use crate::etcd::test_users::Admin;
use crate::harness::fake::Fake;

fn full_range() -> RangeRequest {
    RangeRequest { range_end: "q".into(), ..get("p") }
}

/// A paginated list in progress.
struct Pager {
    /// The request for the next page.
    next: RangeRequest,
    /// The keys not yet returned.
    remaining: Vec<Bytes>,
}

impl Pager {
    fn new(keys: &BTreeSet<Bytes>, limit: i64, is_descending: bool) -> Pager {
        let mut remaining = Vec::from_iter(keys.iter().cloned());
        if is_descending {
            remaining.reverse();
        }
        Pager {
            next: RangeRequest { limit, sort_order: 2 * i32::from(is_descending), ..full_range() },
            remaining,
        }
    }

    /// Checks a page against the remaining keys.
    fn check(&self, page: &RangeResponse) {
        let len = self.remaining.len().min(self.next.limit as usize);
        let expected = (&self.remaining[..len], self.remaining.len(), len < self.remaining.len());
        let keys = Vec::from_iter(page.kvs.iter().map(|kv| kv.key.clone()));
        assert_eq!((&keys[..], page.count as usize, page.more), expected, "{:?}", self.next);
    }

    /// Advances past `page`.
    fn advance(&mut self, page: &RangeResponse) {
        if self.next.revision == 0 {
            self.next.revision = revision(&page.header);
        }
        self.remaining.drain(..page.kvs.len());
        let Some(last) = page.kvs.last() else { return };
        match self.next.sort_order {
            2 => self.next.range_end = last.key.clone(),
            _ => self.next.key = [&last.key[..], &[0]].concat().into(),
        }
    }
}

#[tokio::test]
async fn each_page_counts_remaining_keys_despite_concurrent_writes() {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let (mut keys, mut lists, mut pages) = (BTreeSet::new(), Vec::<Pager>::new(), 0);
    while pages < 300 {
        if random.random_bool(0.5) {
            let key = Bytes::from(format!("p{:02}", random.random_range(0..60)));
            if random.random_bool(0.7) {
                client.put(PutRequest { key: key.clone(), ..put("", "v") }).await;
                keys.insert(key);
            } else {
                client.delete(DeleteRangeRequest { key: key.clone(), ..delete("") }).await;
                keys.remove(&key);
            }
        } else if lists.len() < 4 {
            let limit = random.random_range(1..8);
            lists.push(Pager::new(&keys, limit, random.random_bool(0.3)));
            // Fetch the first page now: it fixes the revision of the list.
            let first = lists.last_mut().unwrap();
            let page = client.range(first.next.clone()).await;
            first.check(&page);
            first.advance(&page);
        } else {
            let index = random.random_range(0..lists.len());
            let list = &mut lists[index];
            let is_streamed = list.next.sort_order == 0 && random.random_bool(0.3);
            let page = match is_streamed {
                true => merge_chunks(collect_chunks(&mut client, list.next.clone()).await.unwrap()),
                false => client.range(list.next.clone()).await,
            };
            list.check(&page);
            pages += 1;
            // Sometimes the response is lost, and the client retries.
            if random.random_bool(0.8) {
                list.advance(&page);
            }
            if !page.more {
                lists.swap_remove(index);
            }
        }
    }
}

#[tokio::test]
async fn count_requires_read_permission_on_whole_range() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    let role = |read: &str| conuredb::api::access::Role {
        read: vec![read.to_owned()],
        ..Default::default()
    };
    ada.set_role("all", role("p")).await;
    ada.set_role("some", role("p2")).await;
    let [mut eve, mut bob, mut writer] =
        [grpc_client(&node).await, grpc_client(&node).await, grpc_client(&node).await];
    eve.metadata = vec![("token", ada.add_user("eve", &["all"]).await)];
    bob.metadata = vec![("token", ada.add_user("bob", &["some"]).await)];
    writer.metadata = vec![("token", ada.add_user("writer", &["admin"]).await)];
    for key in ["p1", "p2", "p3"] {
        writer.put(put(key, "v")).await;
    }
    let mut list = Pager::new(&["p1", "p2", "p3"].map(Bytes::from).into(), 1, false);
    for _ in 0..2 {
        let page = eve.range(list.next.clone()).await;
        list.check(&page);
        list.advance(&page);
        let refused = code_and_message(bob.try_range(list.next.clone()).await);
        assert_eq!(refused.0, Code::PermissionDenied);
        assert_eq!(code_and_message(collect_chunks(&mut bob, list.next.clone()).await), refused);
    }
}

#[actix_web::test]
async fn only_first_page_scans_whole_range() {
    const KEYS: u64 = 100;
    let fake = Fake::new();
    let (_server, mut client) = serve(fake.gateway()).await;
    let mut keys = BTreeSet::new();
    for number in 0..KEYS {
        let key = Bytes::from(format!("p{number:03}"));
        client.put(PutRequest { key: key.clone(), ..put("", "v") }).await;
        keys.insert(key);
    }
    let scanned = || fake.scanned.swap(0, Ordering::Relaxed);
    for (is_descending, keys_only, is_streamed) in
        [(false, false, false), (true, false, false), (false, true, false), (false, false, true)]
    {
        // Change the store generation, as if the node had been wiped, so that the server's cached counts no longer
        // apply.
        fake.generation.fetch_add(1, Ordering::Relaxed);
        let mut list = Pager::new(&keys, 10, is_descending);
        list.next.keys_only = keys_only;
        scanned();
        let mut scan_counts = Vec::new();
        while !list.remaining.is_empty() {
            let page = match is_streamed {
                true => merge_chunks(collect_chunks(&mut client, list.next.clone()).await.unwrap()),
                false => client.range(list.next.clone()).await,
            };
            list.check(&page);
            list.advance(&page);
            scan_counts.push(scanned());
        }
        assert_eq!((scan_counts.len(), scan_counts[0]), (10, KEYS));
        assert!(scan_counts[1..].iter().all(|&count| count == 10), "{scan_counts:?}");
    }
}

#[actix_web::test]
async fn cached_count_is_dropped_with_store_generation() {
    let fake = Fake::new();
    let (_server, mut client) = serve(fake.gateway()).await;
    let mut keys = BTreeSet::new();
    for key in ["p1", "p2", "p3", "p4"] {
        client.put(put(key, "v")).await;
        keys.insert(Bytes::from(key));
    }
    let mut list = Pager::new(&keys, 1, false);
    list.advance(&client.range(list.next.clone()).await);
    for (new_generations, expected_scanned) in [(0, 1), (1, 3)] {
        fake.generation.fetch_add(new_generations, Ordering::Relaxed);
        fake.scanned.store(0, Ordering::Relaxed);
        list.check(&client.range(list.next.clone()).await);
        assert_eq!(fake.scanned.load(Ordering::Relaxed), expected_scanned);
    }
}
