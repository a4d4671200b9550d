//! Add, touch, copy, rename and search through the real shell, and at the limits of a node.

use std::time::Duration;

use conuredb::client::{CopyOptions, ReadOptions, Scan};
use conuredb::types::{Condition, Key, Lifetime, Txn, TxnOp};

use crate::cluster::bulk::{combined_output, shell};
use crate::harness::cluster::{RELAXED_TIMEOUTS, client};
use crate::harness::process::{Node, until};

#[tokio::test]
async fn shell_counts_touches_moves_and_finds_keys() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    for (command, code, expected) in [
        ("add stock/1 3", 0, "3\n"),
        ("add stock/1 -4 --min 0", 5, "stock/1 is 3"),
        ("add stock/1 -1.5", 2, "expected a signed 64-bit integer"),
        (
            "txn then add stock/1 -1 --min -1 then add sold 1 --ttl 1h",
            0,
            "add stock/1, value 2\nadd sold, value 1\n",
        ),
        ("txn then add sold 1 then add stock/1 -3 --min 0", 5, "success[1]"),
        ("touch sold 2h -o json", 0, r#""value":"1""#),
        ("ttl sold", 0, "h"),
        ("touch none --ttl 1h", 4, "key none not found"),
        ("mv sold stock/1", 5, "--overwrite"),
        ("cp sold stock/1 --overwrite", 0, "OK revision"),
        ("rename sold old/stock", 0, "OK revision"),
        ("copy sold other", 4, "key sold not found"),
        ("scan --contains tock", 0, "old/stock\t1\nstock/1\t1\n"),
    ] {
        let output = shell(&node, &command.split(' ').collect::<Vec<_>>()).await;
        let text = combined_output(&output);
        assert!(output.status.code() == Some(code) && text.contains(expected), "{command}: {text}");
    }
}

#[tokio::test]
async fn search_returns_an_empty_page_after_a_bounded_amount_of_work() {
    let node = Node::start("node1", RELAXED_TIMEOUTS).await;
    let client = client(vec![node.url()]);
    let put = |number| TxnOp::Put {
        key: Key::new(format!("{number:x<4096}")).unwrap(),
        value: "found".into(),
        lifetime: Lifetime::Unbounded,
    };
    for first in (1_000..3_100).step_by(100) {
        client
            .txn(
                &Txn::new(Vec::new(), (first..first + 100).map(put).collect(), Vec::new()).unwrap(),
            )
            .await
            .unwrap();
    }
    let page = client.search(&Scan::default(), b"3099").await.unwrap();
    assert!(page.items.is_empty() && page.next.is_some());
    assert_eq!(
        combined_output(&shell(&node, &["scan", "--contains=3099"]).await),
        format!("{:x<4096}\tfound\n", 3099)
    );
}

#[tokio::test]
async fn large_touches_are_replayed_after_a_crash_and_count_against_the_quota() {
    let mut node =
        Node::start("node1", &[RELAXED_TIMEOUTS, &["--quota-bytes=64MiB"]].concat()).await;
    let (client, value) = (client(vec![node.url()]), vec![b'x'; 4 << 20]);
    client.put(b"large", value.clone(), Condition::None).await.unwrap();
    for _ in 0..6 {
        assert!(
            client.touch(b"large", Duration::from_hours(1)).await.unwrap().unwrap().bytes == value
        );
    }
    node.kill();
    node.restart().await;
    assert_eq!(
        client.get_item(b"large", ReadOptions::default()).await.unwrap().unwrap().version,
        7
    );
    let refusal = until("the quota", async || {
        match client.add(b"copies", 1).await {
            Ok(sum) => {
                drop(client.copy(b"large", &sum.value.to_be_bytes(), CopyOptions::default()).await)
            }
            Err(error) => return Some(error.to_string()),
        }
        None
    });
    assert!(refusal.await.contains("storage_full"));
}

#[cfg(not(feature = "rocksdb"))]
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idempotency_keys_do_not_fill_the_quota() {
    let mut node =
        Node::start("node1", &[RELAXED_TIMEOUTS, &["--quota-bytes=1MiB"]].concat()).await;
    node.put_with_retries("/kv/k", vec![b'x'; 3_900]).await;
    for number in 0..400 {
        let (headers, read) = (
            [("idempotency-key", &*format!("read-{number}"))],
            r#"{"success":[{"op":"get","key":"k"}]}"#,
        );
        until("a transaction", async || {
            let reply = node.request(reqwest::Method::POST, "/txn", &headers, read).await;
            reply.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }
    node.put_with_retries("/kv/a", "1").await;
    assert!(node.terminate().await.success());
    assert!(node.data_dir().join("conure.db").metadata().unwrap().len() > 1 << 20);
    node.restart().await;
    node.put_with_retries("/kv/b", "1").await;
    assert!(!node.log().contains("reached its size quota"), "{}", node.log_tail());
}
