//! `conure-soak calm`: a test for spurious elections under CPU load. A node that is starved of CPU looks like a failed
//! one.
//!
//! The nodes run with their default settings, alongside busy-looping threads. A client writes through a follower ten
//! times per second. No faults are injected, so every election is spurious and every refused write is a failure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::Failure;
use crate::cli::{CalmArgs, CommonArgs};
use crate::fleet::{FaultEnvironment, Fleet};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the test. Returns whether there was no election and every write was acknowledged.
pub async fn run(common: &CommonArgs, args: &CalmArgs) -> Result<bool, Failure> {
    let count = usize::from(common.nodes);
    let fleet =
        Fleet::bootstrap(&common.program()?, count, &[], FaultEnvironment::default(), None).await?;
    let follower =
        fleet.others(fleet.leader().await?).next().ok_or("the cluster has only one node")?;
    let url = format!("{}/kv/calm", fleet.nodes[follower].url());
    let first_term = term(&fleet).await?;
    let busy = keep_busy(args.busy);
    let (started_at, mut writes, mut errors) = (Instant::now(), 0, 0);
    while started_at.elapsed().as_secs() < args.seconds {
        let reply = fleet.http.send(Method::PUT, url.clone(), &[], Bytes::from_static(b"v")).await;
        writes += 1;
        errors += u64::from(!reply.is_ok_and(|reply| reply.status == 200));
        sleep(WRITE_INTERVAL).await;
    }
    drop(busy);
    let elections = term(&fleet).await? - first_term;
    let CalmArgs { seconds, busy } = args;
    println!(
        "{seconds} s with {busy} busy threads: {elections} elections; {errors} of {writes} writes failed"
    );
    if common.json {
        let calm = json!({ "elections": elections, "writes": writes, "errors": errors });
        println!("{}", json!({ "nodes": count, "calm": calm }));
    }
    Ok(elections == 0 && errors == 0)
}

/// Returns the leader's term. Each election starts a new term.
async fn term(fleet: &Fleet) -> Result<u64, Failure> {
    let status = fleet.status(fleet.leader().await?).await;
    Ok(status.ok_or("the leader did not respond")?.term)
}

/// Starts threads that spin until the returned handle is dropped.
fn keep_busy(threads: u16) -> Arc<()> {
    let alive = Arc::new(());
    for _ in 0..threads {
        let alive = Arc::downgrade(&alive);
        std::thread::spawn(move || while alive.strong_count() > 0 {});
    }
    alive
}
