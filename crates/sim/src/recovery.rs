//! A recovery from one survivor, after which the machines that were taken for lost return.

use std::sync::Arc;

use conuredb::actors::raft::members::bootstrap::membership_of_one;
use conuredb::actors::raft::members::recover::Survivor;
use conuredb::env::Clock;
use conuredb::storage::backup::restore::NewNode;
use conuredb::storage::disk::{Disk, MemDisk};
use conuredb::types::ClusterId;
use tokio::time::{Duration, sleep};

use crate::client;
use crate::environment::options;
use crate::operator::Operator;
use crate::slow_links::adjust_timing;
use crate::world::World;

/// One in this many runs without restores ends with a recovery.
const RECOVER_ONE_IN: u64 = 4;

/// Does what `conure-db recover` does with a copy of the disk of `from`, and puts the result into the stopped machine `to`.
pub fn recover(world: &World, from: &str, to: &str) -> Result<(), String> {
    world.trace(format_args!("recover {from} on {to}"));
    let copy: Arc<dyn Disk> = Arc::new(world.disk(from).ok_or("no such machine")?.fork());
    let survivor = Survivor::open(&copy).map_err(|error| error.to_string())?;
    let (disk, node_id) = (MemDisk::new(), world.random.next_u64());
    let name = survivor.identity.name.clone();
    let node = NewNode {
        membership: membership_of_one(node_id, &name).map_err(|error| error.to_string())?,
        name,
        node_id,
        cluster_id: ClusterId(world.random.next_u128()),
        now_ms: world.clock(from).ok_or("no such machine")?.unix_ms(),
    };
    survivor.recover(&(Arc::new(disk.clone()) as _), &node).map_err(|error| error.to_string())?;
    world.set_up(to, disk);
    Ok(())
}

/// Returns whether the node on a machine has stopped because its cluster was superseded.
pub fn is_superseded(world: &World, name: &str) -> bool {
    world.fatal_error(name).is_some_and(|reason| reason.contains("was superseded"))
}

/// Ends some runs with a recovery. No machine that returns may serve, and the recovered node must keep serving.
pub(crate) async fn recover_and_return(operator: &Operator) -> Result<(), String> {
    let (world, mut lost) = (&operator.world, operator.names());
    if world.random.below(RECOVER_ONE_IN) != 0 {
        return Ok(());
    }
    lost.iter().for_each(|name| world.crash(name));
    let survivor = lost.remove(world.random.below(lost.len() as u64) as usize);
    // Corruption that no node has noticed yet may prevent the recovery.
    if recover(world, &survivor, &survivor).is_err() {
        return Ok(());
    }
    world.start(&survivor, &[]).await;
    let put = async |world: &World| client::put(world, &survivor, "owner", b"new", None).await;
    client::wait_for(world, "the recovered node", async |world| put(world).await.ok()).await;
    for name in &lost {
        sleep(Duration::from_millis(world.random.below(300))).await;
        let mut options = options(name, &[]);
        options.timing = adjust_timing(world, options.timing);
        let _ = world.try_start(name, options).await;
    }
    for name in &lost {
        if let Ok(value) = client::get(world, name, "owner").await {
            return Err(format!("{name} returned {value:?} after the recovery of {survivor}"));
        }
    }
    operator.findings.record_fault("recovered_from_survivor");
    put(world)
        .await
        .map(drop)
        .map_err(|error| format!("the recovered node stopped serving: {error}"))
}
