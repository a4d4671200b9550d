//! Checks that neither a body far above the size limit nor a streamed range grows the server's memory. The tests
//! measure the whole process, so they run in a child process, one after the other.

use std::convert::Infallible;
use std::process::Command;

use futures_util::stream;

use super::server;
use crate::harness::process::run;

/// The variable that is set in the child process.
const IS_CHILD: &str = "CONUREDB_TEST_CHILD";
const MIB: usize = 1024 * 1024;

/// Returns the peak resident memory of this process.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
}

#[actix_web::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn memory_stays_flat() {
    if std::env::var_os(IS_CHILD).is_none() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.env(IS_CHILD, "1").args(["--exact", "http::contract::memory::memory_stays_flat"]);
        let output = run(child).await;
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
        return;
    }
    check_oversized_body().await;
    check_streamed_range().await;
}

async fn check_oversized_body() {
    let server = server::Server::start();
    let url = format!("http://{}/kv/k", server.address);
    let client = conure_harness::http().build().unwrap();
    let put = |body: reqwest::Body| client.put(&url).body(body).send();
    assert_eq!(put(vec![0; MIB].into()).await.unwrap().status(), 200);

    let before = peak_bytes();
    let chunks = || stream::iter((0..1024).map(|_| Ok::<_, Infallible>(vec![b'x'; 64 * 1024])));
    for _ in 0..3 {
        let reply = put(reqwest::Body::wrap_stream(chunks())).await.unwrap();
        assert_eq!(reply.status(), 413);
        let problem: serde_json::Value = reply.json().await.unwrap();
        assert_eq!(problem["code"], "value_too_large");
    }
    let growth = peak_bytes() - before;
    // The bound allows for twice the body limit, because the body's buffer doubles as it grows, plus the client's data
    // in flight.
    assert!(growth < 28 * MIB, "three bodies of 64 MiB used {} MiB", growth / MIB);

    let reply = put(vec![0; 64 * MIB].into()).await.unwrap();
    assert_eq!(
        reply.status(),
        413,
        "an oversized body with a Content-Length must also be rejected"
    );
    assert_eq!(put("small".into()).await.unwrap().status(), 200);
}

/// Streams about 40 MB of NDJSON on two connections at once.
async fn check_streamed_range() {
    const KEYS: usize = 20_000;
    let server = server::Server::start();
    server.fake.fill(KEYS, 1_900);
    let client = conure_harness::http().build().unwrap();
    let url = format!("http://{}/kv?prefix=", server.address);
    let before = peak_bytes();
    let stream = async || {
        let accept = ("accept", "application/x-ndjson");
        let mut reply = client.get(&url).header(accept.0, accept.1).send().await.unwrap();
        let (mut bytes, mut lines) = (0, 0);
        while let Some(chunk) = reply.chunk().await.unwrap() {
            bytes += chunk.len();
            lines += chunk.iter().filter(|&&byte| byte == b'\n').count();
        }
        (bytes, lines)
    };
    let (one, other) = futures_util::join!(stream(), stream());
    assert_eq!((one, one.1), (other, KEYS));
    assert!(one.0 > 35 * MIB, "received only {} bytes", one.0);
    let growth = peak_bytes() - before;
    assert!(growth < 8 * MIB, "two streams of {} MiB used {} MiB", one.0 / MIB, growth / MIB);
}
