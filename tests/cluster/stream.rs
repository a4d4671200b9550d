//! A streamed range read from a node that is killed mid-stream.

use conuredb::client::{Client, Scan};
use conuredb::types::{Condition, Key, Lifetime, Txn, TxnOp};

use crate::harness::cluster::Cluster;

/// Enough keys to exceed the socket buffers between the client and the node.
const KEYS: usize = 4_000;
const VALUE_BYTES: usize = 4_096;
const KEYS_PER_TXN: usize = 100;

async fn fill(client: &Client) {
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let put = |n: usize| TxnOp::Put {
            key: Key::new(format!("k/{n:05}")).unwrap(),
            value: vec![b'v'; VALUE_BYTES].into(),
            lifetime: Lifetime::Unbounded,
        };
        let puts = (first..first + KEYS_PER_TXN).map(put).collect();
        let txn = Txn::new(vec![], puts, vec![]).unwrap();
        client.txn(&txn).await.unwrap();
    }
}

#[tokio::test]
async fn interrupted_stream_resumes_at_original_revision() {
    let mut cluster = Cluster::start(1, &[]).await;
    let client = cluster.client(0);
    fill(&client).await;
    let mut forwards = client.stream(Scan { prefix: "k/".into(), ..Scan::default() });
    let backwards = Scan { prefix: "k/".into(), reverse: true, limit: Some(10), ..Scan::default() };
    let mut backwards = client.stream(backwards);
    for n in 0..5 {
        let key = |item: conuredb::client::Item| String::from_utf8_lossy(&item.key).into_owned();
        let next = forwards.next().await.unwrap().unwrap();
        assert_eq!(key(next), format!("k/{n:05}"));
        let next = backwards.next().await.unwrap().unwrap();
        assert_eq!(key(next), format!("k/{:05}", KEYS - 1 - n));
    }
    let mut unparsed = client.stream(Scan { prefix: "k/".into(), ..Scan::default() });
    let mut assert_next_line = async |n: usize| {
        let line = unparsed.next_line().await.unwrap().unwrap();
        assert!(line.starts_with(format!(r#"{{"key":"k/{n:05}","#).as_bytes()), "line {n}");
    };
    assert_next_line(0).await;
    let revision = forwards.revision().expect("the stream has started");

    cluster.nodes[0].kill();
    cluster.nodes[0].restart().await;
    cluster.wait_until_ready().await;
    // These writes have a later revision and must not appear in the stream.
    client.put(b"k/00100/more", "", Condition::None).await.unwrap();
    client.delete(b"k/03000", Condition::None).await.unwrap();

    for n in 5..KEYS {
        let item = forwards.next().await.unwrap().unwrap();
        assert_eq!(&item.key[..], format!("k/{n:05}").as_bytes());
        assert_eq!(item.value.map(|value| value.len()), Some(VALUE_BYTES));
        assert!(item.mod_revision <= revision);
    }
    for n in 1..KEYS {
        assert_next_line(n).await;
    }
    assert_eq!(forwards.next().await.unwrap(), None);
    assert_eq!(forwards.next().await.unwrap(), None, "a finished stream must stay finished");
    let mut last = None;
    while let Some(item) = backwards.next().await.unwrap() {
        last = Some(item.key);
    }
    let tenth = format!("k/{:05}", KEYS - 10);
    assert_eq!(last.unwrap(), tenth, "the limit applies to the whole stream");
}
