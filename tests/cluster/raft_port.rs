//! Invalid and unauthenticated connections to the Raft port: each is rejected with one log line, and the cluster is
//! unaffected.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use conuredb::types::Condition;
use rustix::process::Signal;

use crate::harness::cluster::Cluster;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

/// Sends `bytes` to the Raft port and waits until the node closes the connection. Any response is ignored.
async fn send_to_raft_port(node: &Node, bytes: Vec<u8>) {
    let address = node.raft_addr();
    tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
        // The node may close the connection at the first invalid byte.
        let _ = stream.write_all(&bytes);
        let result = stream.read_to_end(&mut Vec::new());
        let still_open = result.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!still_open, "the node did not close the connection");
    })
    .await
    .expect("the node closes the connection");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn garbage_on_raft_port_is_logged_once_and_harmless() {
    let cluster = Cluster::start(3, &[]).await;
    let client = cluster.client(0);
    let random_bytes: Vec<u8> =
        (0..4096u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    // A frame header that announces a handshake message of 4 GiB.
    let oversized_header = [&[0xff; 4][..], &[0; 4], &[1], &[0; 7], &[0; 64]].concat();
    let payloads = [
        b"GET /status HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 a TLS hello, cut short".to_vec(),
        random_bytes,
        oversized_header,
        vec![0; 1024],
    ];
    for node in &cluster.nodes {
        let term = node.status().await.unwrap().term;
        let memory = node.resident_bytes();
        let before = node.log_lines("refused").len();
        for (number, payload) in payloads.iter().enumerate() {
            send_to_raft_port(node, payload.clone()).await;
            let refusals = until("a line in the log", async || {
                let lines = node.log_lines("refused").split_off(before);
                (lines.len() > number).then_some(lines)
            })
            .await;
            assert_eq!(refusals.len(), number + 1, "{refusals:#?}");
            assert!(refusals[number].contains("WARN") && refusals[number].contains("127.0.0.1"));
        }
        assert!(
            node.resident_bytes() < memory + 64 * 1024 * 1024,
            "the node allocated memory for the length that a frame header announced"
        );
        client.put(node.name.as_bytes(), "v", Condition::None).await.unwrap();
        let status = node.status().await.unwrap();
        assert_eq!(status.term, term, "the garbage must not cause an election");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idle_connections_time_out_and_do_not_block_peers() {
    let cluster = Cluster::start(3, &[]).await;
    let mut idle_connections = Vec::new();
    for node in &cluster.nodes {
        for _ in 0..64 {
            idle_connections.push(TcpStream::connect(node.raft_addr()).unwrap());
        }
    }
    let client = cluster.client(0);
    for number in 0..20u8 {
        client.put(&[b'k', number], "v", Condition::None).await.unwrap();
    }
    for mut stream in idle_connections {
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        // The node has closed the connection: expect end of stream or a reset.
        let result = stream.read(&mut [0; 16]);
        assert!(
            !matches!(&result, Err(e) if e.kind() == std::io::ErrorKind::WouldBlock),
            "{result:?}"
        );
    }
    assert_eq!(cluster.nodes[1].records("k").await.len(), 20);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn wrong_secret_is_refused_via_seeds_and_join() {
    let flags = ["--cluster-secret=open sesame"];
    let first = Node::start("node1", &flags).await;
    first.wait_until_ready().await;
    let seeds = format!("--seeds={}", first.url());

    // The node requests to join. The leader connects back to it and finds that the secrets differ.
    let wrong = ["--bootstrap=false", &seeds, "--cluster-secret=open barley"];
    let wrong_secret = Node::start("node2", &wrong).await;
    let line = until("the refusal in the log", async || {
        wrong_secret.log_lines("the cluster secrets differ").into_iter().next()
    })
    .await;
    assert!(line.contains("set the same cluster_secret on all nodes"), "{line}");
    first.join(&wrong_secret).await.assert_problem(503, "not_ready", "secrets differ");
    let no_secret = Node::start("node3", &["--bootstrap=false"]).await;
    first.join(&no_secret).await.assert_problem(503, "not_ready", "secrets differ");
    assert_eq!(first.members().await.unwrap().servers.len(), 1);
    for node in [&first, &wrong_secret, &no_secret] {
        assert!(
            !node.log().contains("sesame") && !node.log().contains("barley"),
            "a secret appears in the log"
        );
    }

    // A node that reads the correct secret from a file is admitted.
    let temp_dir = tempfile::tempdir().unwrap();
    let file = temp_dir.path().join("secret");
    std::fs::write(&file, "open sesame\n").unwrap();
    let from_file = format!("--cluster-secret-file={}", file.display());
    let correct_flags = ["--bootstrap=false", &seeds, &from_file];
    let correct_secret = Node::start("node4", &correct_flags).await;
    correct_secret.wait_for_voters(2).await;
}

#[tokio::test]
async fn connections_that_were_given_up_during_a_pause_are_not_taken_for_strangers() {
    let node = Node::start("node1", &[]).await;
    node.signal(Signal::STOP);
    for _ in 0..300 {
        drop(TcpStream::connect(node.raft_addr()).unwrap());
    }
    node.signal(Signal::CONT);
    // The node accepts in order, so it has seen the others when it closes this one.
    send_to_raft_port(&node, vec![0xff; 64]).await;
    assert!(!node.get("/cluster/health").await.text().contains("peer port"), "{}", node.log());
}
