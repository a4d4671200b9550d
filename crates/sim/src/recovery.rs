//! A recovery from one survivor.

use std::sync::Arc;

use conure_node::actors::raft::members::bootstrap::membership_of_one;
use conure_node::actors::raft::members::recover::Survivor;
use conure_storage::storage::backup::restore::{self, NewNode};
use conure_storage::storage::disk::{Disk, MemDisk};
use conuredb::env::Clock;
use conuredb::types::ClusterId;

use crate::world::World;

/// Does what `conure-db recover` does with a copy of the disk of `from`, and puts the result into the stopped machine `to`.
pub fn recover(world: &World, from: &str, to: &str) -> Result<(), String> {
    let copy = world.copy_files(from).map_err(|error| error.to_string())?;
    world.set_up(to, MemDisk::new());
    recover_onto(world, &copy, to)
}

/// Replaces the files of a stopped machine by a plain restore of their state.
pub fn restore(world: &World, name: &str) -> Result<(), Box<dyn std::error::Error>> {
    let (survivor, node) = (
        Survivor::open(&world.copy_files(name)?, Default::default())?,
        new_node(world, name, name)?,
    );
    world.lose_disk(name);
    restore::restore(
        &world.open_files(name)?,
        Default::default(),
        &node,
        survivor.into_backup(node.now_ms),
        restore::NO_PREDECESSORS,
    )?;
    Ok(())
}

/// Recovers the files of a survivor onto a machine with empty disks.
pub(crate) fn recover_onto(world: &World, files: &Arc<dyn Disk>, to: &str) -> Result<(), String> {
    let survivor = Survivor::open(files, Default::default()).map_err(|error| error.to_string())?;
    let node = new_node(world, to, &survivor.identity.name)?;
    world.trace(format_args!("recover {} on {to}", node.name));
    let disk = world.open_files(to).map_err(|error| error.to_string())?;
    survivor.recover(&disk, &node).map(drop).map_err(|error| error.to_string())
}

/// Returns the first member of a new cluster.
pub(crate) fn new_node(world: &World, machine: &str, name: &str) -> Result<NewNode, String> {
    let node_id = world.random.next_u64();
    Ok(NewNode {
        membership: membership_of_one(node_id, name).map_err(|error| error.to_string())?,
        name: name.to_owned(),
        node_id,
        cluster_id: ClusterId(world.random.next_u128()),
        now_ms: world.clock(machine).ok_or("no such machine")?.unix_ms(),
    })
}

/// Returns whether the node on a machine has stopped because its cluster was superseded.
pub fn is_superseded(world: &World, name: &str) -> bool {
    world.fatal_error(name).is_some_and(|reason| reason.contains("was superseded"))
}
