//! Well-formed requests with absurd content. Each must be served, or refused with a response that explains the problem.
//! None may cause a server error or use unbounded resources.

use crate::harness::process::Node;
use crate::hostile::volume::bystander::Bystander;
use crate::hostile::volume::{MIB, exchange, peak_memory, start_node};

/// Requests that must get 400, each with the name of the parameter that the error must mention.
const REFUSED: &[(&str, &str)] = &[
    ("/kv?prefix=&limit=-1", "limit"),
    ("/kv?prefix=&limit=18446744073709551616", "limit"),
    ("/kv?prefix=&limit=1e9", "limit"),
    ("/kv?prefix=&limit=", "limit"),
    ("/kv?cursor=", "cursor"),
    ("/kv?cursor=%00%ff", "cursor"),
    ("/kv?cursor=////", "cursor"),
    ("/kv/k?revision=-1", "revision"),
    ("/kv/k?revision=18446744073709551616", "revision"),
    ("/kv/k?stale=maybe", "stale"),
    ("/kv/k?stale=true&max_stale=forever", "max_stale"),
    ("/kv/k?stale=true&max_stale=-1s", "max_stale"),
    ("/kv/k?stale=true&stale=true", "stale"),
    ("/watch", "prefix"),
    ("/watch?prefix=&from_revision=x", "from_revision"),
    ("/kv", "key"),
    ("/kv/", "key"),
    ("/kv?key=%zz", "key"),
];

/// Absurd requests that are still served, with their expected status.
const SERVED: &[(&str, u16)] = &[
    ("/kv?prefix=&limit=18446744073709551615", 200),
    ("/kv?prefix=%ff%ff%ff&start=%00&end=%00", 200),
    ("/kv/k?stale=true&max_stale=1000000h", 404),
    ("/kv/%00", 404),
    ("/kv/../../etc/passwd", 404),
    ("/kv/%2e%2e%2f%2e%2e%2fetc%2fpasswd", 404),
    ("/kv/a%2fb", 404),
    ("/kv/%c3%28", 404),
    ("/kv//", 404),
    ("/../kv/k", 404),
    ("/%00", 404),
    ("/livez/../status", 404),
];

async fn get(node: &Node, target: &str) -> (u16, String) {
    let request = format!("GET {target} HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n");
    let response = exchange(&node.http_addr(), request.as_bytes()).await.unwrap();
    let response = String::from_utf8_lossy(&response).into_owned();
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.unwrap_or_else(|| panic!("{target}: {response:?}")), response)
}

#[tokio::test]
async fn absurd_parameters_are_rejected_by_name_or_served() {
    let node = start_node(&[]).await;
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();
    for (target, name) in REFUSED {
        let (status, response) = get(&node, target).await;
        assert!(status == 400 && response.contains(name), "{target}: {response}");
    }
    for (target, expected) in SERVED {
        let (status, response) = get(&node, target).await;
        assert_eq!(status, *expected, "{target}: {response}");
    }
    let long = [
        format!("/kv?cursor={}", "A".repeat(60_000)),
        format!("/kv/{}", "k".repeat(4_097)),
        format!("/kv?prefix={}", "p".repeat(60_000)),
        format!("/kv/{}", "%ff".repeat(4_097)),
    ];
    for target in &long {
        for _ in 0..50 {
            let (status, response) = get(&node, target).await;
            assert!((400..500).contains(&status), "{}…: {response}", &target[..20]);
        }
    }
    let growth = peak_memory(&node).saturating_sub(before);
    assert!(growth < 32 * MIB, "memory grew by {} MiB", growth / MIB);
    bystander.assert_unaffected().await;
}
