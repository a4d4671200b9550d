//! Oversized, slow and pipelined requests.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};
use crate::hostile::volume::bystander::Bystander;
use crate::hostile::volume::{MIB, exchange, peak_memory, start_node};

/// The delay between two bytes of a slow client: shorter than any idle timeout.
const DRIP_INTERVAL: Duration = Duration::from_millis(100);

fn text(response: Option<Vec<u8>>) -> String {
    String::from_utf8_lossy(&response.expect("the node closes the connection")).into_owned()
}

#[tokio::test]
async fn gibibyte_body_is_rejected_with_bounded_memory() {
    let node = start_node(&[]).await;
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();

    let with_length = b"PUT /kv/k HTTP/1.1\r\nHost: t\r\nContent-Length: 1073741824\r\n\r\n";
    let response = send_until_closed(&node, with_length, &vec![b'x'; MIB as usize]).await;
    assert!(
        response.starts_with("HTTP/1.1 413") && response.contains("value_too_large"),
        "{response}"
    );
    let chunked = b"PUT /kv/k HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\n";
    let chunk = [&b"100000\r\n"[..], &vec![b'x'; MIB as usize], b"\r\n"].concat();
    let response = send_until_closed(&node, chunked, &chunk).await;
    assert!(
        response.starts_with("HTTP/1.1 413") && response.contains("value_too_large"),
        "{response}"
    );

    let growth = peak_memory(&node).saturating_sub(before);
    // The bound allows for twice the maximum value size, because the body's buffer doubles as it grows, plus other
    // activity.
    assert!(growth < 48 * MIB, "two bodies of 1 GiB used {} MiB", growth / MIB);
    bystander.assert_unaffected().await;
}

/// Sends `header` and then `part` 1,024 times, or until the node closes the connection. Returns the response.
async fn send_until_closed(node: &Node, header: &[u8], part: &[u8]) -> String {
    let stream = TcpStream::connect(node.http_addr()).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    writer.write_all(header).await.expect("the header should be sent");
    let mut response = vec![0; 1024];
    let sending = async {
        for _ in 0..1024 {
            if writer.write_all(part).await.is_err() {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    let read = async {
        let len = reader.read(&mut response).await.unwrap_or(0);
        response.truncate(len);
    };
    // The response arrives while the body is still being sent, and then the node closes the connection.
    tokio::select! {
        read = tokio::time::timeout(DEFAULT_TIMEOUT, read) => read.unwrap(),
        () = sending => unreachable!("this future never completes"),
    }
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn endless_headers_are_rejected_with_bounded_memory() {
    const BOMBS: u64 = 64;
    let node = start_node(&[]).await;
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();
    let long =
        [b"GET /livez HTTP/1.1\r\nHost: t\r\nX-Long: ".to_vec(), vec![b'x'; 4 * MIB as usize]]
            .concat();
    let many = (0..50_000)
        .fold("GET /livez HTTP/1.1\r\n".to_owned(), |header, n| header + &format!("X-{n}: x\r\n"));
    let mut bombs = JoinSet::new();
    for number in 0..BOMBS {
        let (address, bomb) =
            (node.http_addr(), if number % 2 == 0 { long.clone() } else { many.clone().into() });
        bombs.spawn(async move { text(exchange(&address, &bomb).await) });
    }
    while let Some(response) = bombs.join_next().await {
        let response = response.expect("the task should not panic");
        // A client that keeps sending is reset, and may not get to read the response.
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    }
    let growth = peak_memory(&node).saturating_sub(before);
    assert!(growth < BOMBS * MIB / 2, "{BOMBS} oversized headers used {} MiB", growth / MIB);
    bystander.assert_unaffected().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn slow_headers_and_bodies_time_out_without_harm() {
    let node = start_node(&["--set=timeouts.request=2s"]).await;
    let bystander = Bystander::start(&node);
    let mut slow = JoinSet::new();
    for number in 0..200 {
        let (address, partial_request) = match number % 2 {
            0 => (node.http_addr(), "GET /livez HTTP/1.1\r\nX-Slow: "),
            _ => (
                node.http_addr(),
                "PUT /kv/slow HTTP/1.1\r\nHost: t\r\nContent-Length: 100000\r\n\r\n",
            ),
        };
        slow.spawn(async move {
            let stream = TcpStream::connect(address).await.unwrap();
            let (mut reader, mut writer) = stream.into_split();
            writer.write_all(partial_request.as_bytes()).await.expect("the start of the request should be sent");
            let drip = async {
                while writer.write_all(b"x").await.is_ok() {
                    tokio::time::sleep(DRIP_INTERVAL).await;
                }
                std::future::pending::<()>().await;
            };
            let mut response = Vec::new();
            let closed = tokio::select! {
                closed = tokio::time::timeout(DEFAULT_TIMEOUT, reader.read_to_end(&mut response)) => closed.is_ok(),
                () = drip => unreachable!("this future never completes"),
            };
            assert!(closed, "the connection of a slow client stayed open");
            String::from_utf8_lossy(&response).into_owned()
        });
    }
    bystander.wait_until_served(20).await;
    while let Some(response) = slow.join_next().await {
        let response = response.expect("the node should close the connection");
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 408"), "{response}");
    }
    bystander.assert_unaffected().await;
}

#[tokio::test]
async fn pipelined_responses_are_ordered_and_use_bounded_memory() {
    let node = start_node(&[]).await;
    for number in 0..50 {
        node.put(&format!("/kv/p{number}"), format!("value-{number};")).await.assert_ok();
    }
    let get = |key: &str| format!("GET /kv/{key} HTTP/1.1\r\nHost: t\r\n\r\n");
    let pipeline: String = (0..1_000).map(|n| get(&format!("p{}", n % 50))).collect();
    let end = "GET /livez HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n";
    let response = text(exchange(&node.http_addr(), (pipeline + end).as_bytes()).await);
    let values: Vec<&str> =
        response.split("value-").skip(1).filter_map(|rest| rest.split(';').next()).collect();
    let expected: Vec<String> = (0..1_000).map(|n| (n % 50).to_string()).collect();
    assert_eq!(values, expected);

    node.put("/kv/large", vec![b'x'; MIB as usize]).await.assert_ok();
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();
    let mut stalled_readers = Vec::new();
    for _ in 0..16 {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        stream.write_all(get("large").repeat(200).as_bytes()).await.unwrap();
        stalled_readers.push(stream);
    }
    until("the first responses to arrive", async || {
        for stream in &stalled_readers {
            stream.readable().await.ok()?;
        }
        Some(())
    })
    .await;
    bystander.wait_until_served(20).await;
    let growth = peak_memory(&node).saturating_sub(before);
    // Each client has requested 200 MiB. Only the value being sent and the socket buffers may be held in memory.
    assert!(growth < 16 * 4 * MIB, "16 clients that do not read used {} MiB", growth / MIB);
    bystander.assert_unaffected().await;
}
