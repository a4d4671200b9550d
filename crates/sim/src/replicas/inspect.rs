//! The state of a running KVS node, read without a request.

use conure_storage::eventual::{NodeState, StoreId};
use conure_storage::storage::kv::replica::{Limits, Replica};

use crate::world::World;

pub fn store_id(world: &World, name: &str) -> Option<StoreId> {
    world.state(name)?.store_ids().ok()??.current()
}

pub fn replica_state(world: &World, name: &str) -> Option<Replica> {
    world.state(name)?.replica().ok()?
}

pub fn is_outdated(world: &World, name: &str) -> bool {
    let replicas = world.gateway(name).and_then(|gateway| gateway.replica);
    replicas.is_some_and(|replicas| replicas.local.state() == NodeState::Outdated)
}

/// Returns true for a node that is down too.
pub fn has_tombstones(world: &World, name: &str) -> bool {
    let (Some(state), Some(replica)) = (world.state(name), replica_state(world, name)) else {
        return true;
    };
    let limits = Limits { bytes: usize::MAX, looked_at: usize::MAX };
    let all = state.all_versions(&replica, &None, &replica.standing.vector, limits);
    all.is_ok_and(|scan| scan.records.iter().any(|record| record.is_deleted()))
}
