//! Snapshot transfers over links with a long round-trip time or little bandwidth.
//!
//! The receiver advertises the address of a relay, which adds the delay, limits the bandwidth and counts the bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use conure_harness::incompressible;
use conure_node::actors::node::NodeOptions;
use conure_node::actors::peer::net::{Network, Stream};
use conure_node::actors::raft::context::RaftTiming;
use conure_simulation::client::{get, put, status, wait_for, wait_for_voters};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use conure_storage::storage::disk::Disk;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

const MIB: u64 = 1 << 20;
const CHUNK_BYTES: u64 = 256 << 10;
const VALUE_BYTES: usize = 32 << 10;

/// A rate limit well below the bandwidth of the simulated network.
const RATE: u64 = 6 * MIB;

/// Long enough for a heartbeat to be acknowledged on every link of these tests.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(5);

/// The conditions of a transfer.
#[derive(Clone, Copy)]
struct Conditions {
    round_trip: Duration,
    /// The bandwidth of each connection.
    link_bytes_per_second: u64,
    value_count: u64,
    /// The number of relayed bytes after which the sender's connections are reset.
    reset_after_bytes: Option<u64>,
}

impl Conditions {
    fn with_round_trip(ms: u64) -> Conditions {
        Conditions {
            round_trip: Duration::from_millis(ms),
            link_bytes_per_second: u64::MAX,
            value_count: 256,
            reset_after_bytes: None,
        }
    }

    fn snapshot_bytes(&self) -> u64 {
        self.value_count * VALUE_BYTES as u64
    }

    fn time_at(&self, bytes_per_second: u64) -> Duration {
        Duration::from_secs_f64(self.snapshot_bytes() as f64 / bytes_per_second as f64)
    }

    fn node_options(&self, name: &str, seeds: &[&str]) -> NodeOptions {
        let defaults = options(name, seeds);
        let timing = RaftTiming {
            heartbeat_interval: HEARTBEAT_INTERVAL,
            election_timeout_min: 4 * HEARTBEAT_INTERVAL,
            election_timeout_max: 8 * HEARTBEAT_INTERVAL,
            snapshot_bytes_per_second: RATE,
            ..defaults.timing
        };
        NodeOptions { timing, ..defaults }
    }
}

/// The measurements of a transfer.
#[derive(Debug)]
struct Transfer {
    duration: Duration,
    relayed_bytes: u64,
}

/// Relays the connections to the host `relay` to `n2`. Returns the counter of relayed bytes.
async fn start_relay(world: &World, conditions: Conditions) -> Arc<AtomicU64> {
    let (host, relayed) = (world.network.host("relay"), Arc::<AtomicU64>::default());
    let mut listener = host.listen(&raft_addr("relay")).await.expect("failed to listen");
    let counter = relayed.clone();
    tokio::spawn(async move {
        while let Ok(incoming) = listener.accept().await {
            let Ok(near) = incoming.opening.await else { continue };
            let Ok(far) = host.connect(&raft_addr("n2")).await else { continue };
            let ((near_reader, near_writer), (far_reader, far_writer)) =
                (split(near.stream), split(far));
            tokio::spawn(forward(near_reader, far_writer, conditions, counter.clone()));
            tokio::spawn(forward(far_reader, near_writer, conditions, counter.clone()));
        }
    });
    relayed
}

/// Forwards one direction of a connection. Data that has been read is delivered even if its sender has disconnected.
async fn forward(
    mut reader: ReadHalf<Box<dyn Stream>>,
    mut writer: WriteHalf<Box<dyn Stream>>,
    conditions: Conditions,
    relayed: Arc<AtomicU64>,
) {
    let (sender, mut in_transit) = mpsc::channel(1_024);
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = reader.read(&mut buffer).await {
            relayed.fetch_add(len as u64, Ordering::Relaxed);
            let transmission_ms = 1_000 * len as u64 / conditions.link_bytes_per_second;
            if transmission_ms > 0 {
                sleep(Duration::from_millis(transmission_ms)).await;
            }
            let arrival = Instant::now() + conditions.round_trip / 2;
            if sender.send((arrival, buffer[..len].to_vec())).await.is_err() {
                break;
            }
        }
    };
    let write = async move {
        while let Some((arrival, bytes)) = in_transit.recv().await {
            sleep_until(arrival).await;
            if writer.write_all(&bytes).await.is_err() {
                break;
            }
        }
        let _ = writer.shutdown().await;
    };
    tokio::join!(read, write);
}

fn value(number: u64) -> Vec<u8> {
    incompressible(number, VALUE_BYTES)
}

/// Returns the file of the snapshot that `n2` is receiving.
fn incoming_file(world: &World) -> Option<String> {
    let names = world.disk("n2")?.list().expect("failed to list the files");
    names.into_iter().find(|name| name.starts_with("incoming-"))
}

/// Has a node join through a snapshot. Asserts that the transfer never starts over, that heartbeats keep arriving, and
/// that the node ends up with all data.
fn transfer(conditions: Conditions) -> Transfer {
    let (transfer, _trace) = World::run(1, move |world| async move {
        let relayed = start_relay(&world, conditions).await;
        let leader = conditions.node_options("n1", &[]);
        world.try_start("n1", leader).await.expect("node failed to start");
        wait_for_voters(&world, &["n1"], 1).await;
        for number in 0..conditions.value_count {
            let key = format!("k{number}");
            put(&world, "n1", &key, &value(number), None).await.expect("write failed");
        }
        let written = status(&world, "n1").await.expect("status request failed").applied_index;
        wait_for(&world, "a checkpoint of all values", async |world| {
            put(world, "n1", "filler", b"", None).await.expect("write failed");
            let status = status(world, "n1").await?;
            (status.first_log_index > written).then_some(())
        })
        .await;

        let joining = NodeOptions {
            raft_advertise_addr: Some(raft_addr("relay")),
            ..conditions.node_options("n2", &["n1"])
        };
        world.try_start("n2", joining).await.expect("node failed to start");
        let file = wait_for(&world, "the transfer", async |world| incoming_file(world)).await;
        let (started, mut reset_after_bytes) = (Instant::now(), conditions.reset_after_bytes);
        while let Some(current) = incoming_file(&world) {
            assert_eq!(current, file, "the transfer started over");
            assert!(started.elapsed() < TRANSFER_TIMEOUT, "the transfer does not finish");
            if reset_after_bytes
                .take_if(|bytes| relayed.load(Ordering::Relaxed) >= *bytes)
                .is_some()
            {
                world.network.reset("n1", "relay");
            }
            if conditions.reset_after_bytes.is_none() && started.elapsed() > 2 * HEARTBEAT_INTERVAL
            {
                let silence = status(&world, "n2").await.and_then(|status| status.last_contact);
                assert!(silence.is_some_and(|it| it < 2 * HEARTBEAT_INTERVAL), "{silence:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
        let transfer = Transfer {
            duration: started.elapsed(),
            relayed_bytes: relayed.load(Ordering::Relaxed),
        };
        assert_eq!(reset_after_bytes, None, "the transfer ended before the reset");
        let installed = world.state("n2").expect("n2 is running").applied_state();
        let installed = installed.expect("failed to read the state").last;
        assert!(installed.is_some_and(|id| id.index >= written), "the transfer was abandoned");

        wait_for_voters(&world, &["n1", "n2"], 2).await;
        for number in (0..conditions.value_count).step_by(7) {
            let read = get(&world, "n2", &format!("k{number}")).await.expect("read failed");
            assert!(read.is_some_and(|read| read == value(number)), "k{number}");
        }
        transfer
    });
    println!("{transfer:?}");
    transfer
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn transfer_runs_at_the_configured_rate_on_distant_links() {
    for round_trip_ms in [30, 100, 300] {
        let conditions = Conditions::with_round_trip(round_trip_ms);
        let (transfer, at_rate) = (transfer(conditions), conditions.time_at(RATE));
        // A few round trips open the window and end the transfer.
        let expected = at_rate * 9 / 10..at_rate * 11 / 10 + 6 * conditions.round_trip;
        assert!(expected.contains(&transfer.duration), "{transfer:?}, expected {expected:?}");
    }
}

#[test]
fn transfer_resumes_from_the_oldest_unacknowledged_chunk() {
    let conditions =
        Conditions { reset_after_bytes: Some(5 * MIB), ..Conditions::with_round_trip(300) };
    let transfer = transfer(conditions);
    let resent_bytes = transfer.relayed_bytes - conditions.snapshot_bytes();
    assert!((2 * CHUNK_BYTES..3 * MIB).contains(&resent_bytes), "{transfer:?}");
    assert!(
        transfer.duration < conditions.time_at(RATE) + 14 * conditions.round_trip,
        "{transfer:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn chunks_do_not_time_out_in_the_queue_of_a_narrow_link() {
    let link_bytes_per_second = 100 << 10;
    let conditions = Conditions { link_bytes_per_second, ..Conditions::with_round_trip(100) };
    let transfer = transfer(conditions);
    assert!(transfer.relayed_bytes < conditions.snapshot_bytes() + CHUNK_BYTES, "{transfer:?}");
    assert!(
        transfer.duration < conditions.time_at(link_bytes_per_second) * 11 / 10,
        "{transfer:?}"
    );
}
