//! Whether a busy machine alone causes elections: a node that waits for a processor looks like one that is gone.
//!
//! The nodes run with their default settings, beside threads that compute all the time. A client writes through a follower, ten
//! times a second. Nothing fails, so every election is needless, and every write that is refused is a finding.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::Failure;
use crate::cli::{CalmArgs, CommonArgs};
use crate::fleet::{Around, Fleet};

const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Whether there was no election, and every write was acknowledged.
pub async fn run(common: &CommonArgs, args: &CalmArgs) -> Result<bool, Failure> {
    let count = usize::from(common.nodes);
    let fleet = Fleet::found(&common.program()?, count, &[], Around::default(), None).await?;
    let follower = fleet.others(fleet.leader().await?).next().ok_or("a cluster of one")?;
    let url = format!("{}/kv/calm", fleet.nodes[follower].url());
    let first_term = term(&fleet).await?;
    let busy = keep_busy(args.busy);
    let (begun, mut writes, mut errors) = (Instant::now(), 0, 0);
    while begun.elapsed().as_secs() < args.seconds {
        let reply = fleet.http.send(Method::PUT, url.clone(), &[], Bytes::from_static(b"v")).await;
        writes += 1;
        errors += u64::from(!reply.is_ok_and(|reply| reply.status == 200));
        sleep(WRITE_PAUSE).await;
    }
    drop(busy);
    let elections = term(&fleet).await? - first_term;
    let CalmArgs { seconds, busy } = args;
    println!(
        "{seconds} s beside {busy} busy threads: {elections} elections; {errors} of {writes} writes failed"
    );
    if common.json {
        let calm = json!({ "elections": elections, "writes": writes, "errors": errors });
        println!("{}", json!({ "nodes": count, "calm": calm }));
    }
    Ok(elections == 0 && errors == 0)
}

/// The term of the leader. Each election begins one.
async fn term(fleet: &Fleet) -> Result<u64, Failure> {
    let status = fleet.status(fleet.leader().await?).await;
    Ok(status.ok_or("the leader does not answer")?.term)
}

/// Starts threads that compute until the result is dropped.
fn keep_busy(threads: u16) -> Arc<()> {
    let alive = Arc::new(());
    for _ in 0..threads {
        let alive = Arc::downgrade(&alive);
        std::thread::spawn(move || while alive.strong_count() > 0 {});
    }
    alive
}
