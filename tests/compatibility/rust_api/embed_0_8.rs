//! Runs a single-node cluster inside this process: starts it, writes a key, reads it back and stops it.
//!
//! ```console
//! $ cargo run --example embed
//! ```
//!
//! The node serves no HTTP and no etcd API. `src/bin/conure-db/serve.rs` shows how to add them.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use conure_base::config::Config;
use conure_node::actors::messages::{Consistency, Gateway, GetStatus, Read, Write};
use conure_node::actors::node::{
    Environment, LogOptions, Node, NodeOptions, RaftTiming, Rules, Secret, StoreOptions, Threads,
    USUAL_CHECKPOINT_ENTRIES,
};
use conure_storage::storage::disk::FileDisk;
use conuredb::env::Random;
use conuredb::metrics::Metrics;
use conuredb::os::net::TcpNetwork;
use conuredb::os::seeds::HttpSeeds;
use conuredb::os::{OsClock, OsRandom};
use conuredb::types::{Condition, Key, Lifetime, NEWEST_LEVEL, Operation, Retention};

const TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    // A node consists of actors, so it must be started inside an actix system.
    let value = actix::System::new().block_on(run(directory.path()))?;
    println!("greeting = {value}");
    Ok(())
}

/// Runs a node that keeps its data in `directory`, and returns the value that it read back.
pub async fn run(directory: &Path) -> Result<String, Box<dyn Error>> {
    let node = Node::start(options(), environment(directory)?).await?;
    let result = write_and_read(&node.gateway()).await;
    // Writes a checkpoint and flushes the log. Acknowledged writes are durable even without this.
    node.close().await;
    result
}

async fn write_and_read(gateway: &Gateway) -> Result<String, Box<dyn Error>> {
    tokio::time::timeout(TIMEOUT, until_ready(gateway)).await??;

    let key = Key::new("greeting")?;
    let operation = Operation::Put {
        key: key.clone(),
        value: "hello".into(),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    let write = Write { operation, request_id: None, timeout: TIMEOUT, forward: true, trace: None };
    // The outer error means that the node has stopped, and the inner one that the request failed.
    let outcome = gateway.write.send(write).await??;
    println!("{outcome:?}");

    // A read returns an immutable view of the whole store.
    let read = Read { consistency: Consistency::Linearizable, timeout: TIMEOUT, forward: true };
    let view = gateway.read.send(read).await??.view;
    let record = view.get(&key)?.ok_or("the key was not found")?;
    Ok(String::from_utf8(record.value.to_vec())?)
}

/// Waits until the node has bootstrapped its cluster and elected itself.
async fn until_ready(gateway: &Gateway) -> Result<(), actix::MailboxError> {
    while !gateway.status.send(GetStatus).await?.not_ready.is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Returns the real disk, network, clock and randomness of this machine.
fn environment(directory: &Path) -> std::io::Result<Environment> {
    Ok(Environment {
        disk: Arc::new(FileDisk::open(directory)?),
        network: Arc::new(TcpNetwork),
        clock: Arc::new(OsClock),
        random: Arc::new(OsRandom),
        seeds: Arc::new(HttpSeeds { tls: None, secret: Vec::new() }),
        runtime: tokio::runtime::Handle::current(),
        metrics: Arc::new(Metrics::new(env!("CARGO_PKG_VERSION"))),
        // After a failed write or fsync, the node can no longer keep its guarantees.
        on_fatal: Arc::new(|reason| {
            eprintln!("fatal error: {reason}");
            std::process::exit(1);
        }),
    })
}

/// Returns the options of a node that bootstraps its own cluster, with the server's default timing.
fn options() -> NodeOptions {
    let raft = Config::default().raft;
    NodeOptions {
        name: "embedded".to_owned(),
        // The system chooses the port. A node that has peers needs a fixed one.
        raft_addr: "127.0.0.1:0".to_owned(),
        raft_advertise_addr: None,
        http_advertise_addr: String::new(),
        etcd_url: None,
        founds: true,
        seeds: Vec::new(),
        is_eventual: false,
        cluster: Vec::new(),
        secret: Secret::default(),
        newest_level: NEWEST_LEVEL,
        timing: RaftTiming {
            heartbeat_interval: raft.heartbeat_interval,
            election_timeout_min: raft.election_timeout_min,
            election_timeout_max: raft.election_timeout_max,
            checkpoint_entries: USUAL_CHECKPOINT_ENTRIES,
            checkpoint_bytes: raft.checkpoint_log_bytes,
            keep_entries: raft.keep_log_entries,
            snapshot_bytes_per_second: raft.snapshot_bytes_per_second,
            lease_clock_drift: None,
        },
        retention: Retention::default(),
        store: StoreOptions::default(),
        log: LogOptions { nonce: OsRandom.next_u64(), ..LogOptions::default() },
        rules: Rules::default(),
        // Raft shares this thread, whose runtime is `Environment::runtime`. The disk writers get their own threads.
        threads: Threads::Dedicated { consensus: actix::Arbiter::current() },
    }
}
