//! `Hash` and `HashKV`: checksums for comparing the data of members.
//!
//! `HashKV` covers the keys at any retained revision. `Hash` covers all client data in the latest state: the revision,
//! the keys and the leases. Lease expiry times are excluded, since every keep-alive changes them.
//!
//! The values are only compared within a cluster, so they need not equal etcd's.

use std::sync::Arc;

use crc32fast::Hasher;
use tokio::task::yield_now;
use tokio::time::Instant;
use tonic::Status;

use crate::etcd::error::{from_history_error, from_node_error};
use crate::etcd::proto::{HashKvRequest, HashKvResponse, HashRequest, HashResponse, KeyValue};
use crate::etcd::rpc::call::Call;
use crate::frontend::reads::BATCH_KEYS;
use crate::metrics::TaskKind;
use crate::types::{KeyRange, Lease, LeaseId};
use conure_node::actors::messages::{Measurement, View};

pub(crate) async fn hash(_: HashRequest, call: Arc<Call>) -> Result<HashResponse, Status> {
    let (state, _permit) = call.read_unrestricted().await?;
    // `uncached` bypasses the page cache, so that the full scan does not evict hot pages.
    let view = state.view.uncached();
    let mut hasher = Hasher::new();
    hasher.update(&view.revision().to_le_bytes());
    hash_keys(&view, &mut hasher, &call).await?;
    hash_leases(&*view, &mut hasher, &call).await?;
    Ok(HashResponse { header: call.header(view.revision()), hash: finalize(hasher) })
}

pub(crate) async fn hash_kv(
    request: HashKvRequest,
    call: Arc<Call>,
) -> Result<HashKvResponse, Status> {
    let (current, _permit) = call.read_unrestricted().await?;
    let current = current.view.uncached();
    let view = match u64::try_from(request.revision) {
        Ok(requested @ 1..) => current.at(requested).map_err(from_history_error)?,
        _ => current.clone(),
    };
    let mut hasher = Hasher::new();
    hash_keys(&view, &mut hasher, &call).await?;
    Ok(HashKvResponse {
        header: call.header(current.revision()),
        hash: finalize(hasher),
        compact_revision: match current.oldest_revision() {
            0 => -1,
            oldest => oldest as i64,
        },
        hash_revision: view.revision() as i64,
    })
}

/// Finalizes the hash. The result is never 0, which clients read as no hash.
fn finalize(hasher: Hasher) -> u32 {
    hasher.finalize().max(1)
}

async fn hash_keys(view: &Arc<dyn View>, hasher: &mut Hasher, call: &Call) -> Result<(), Status> {
    let (reads, all) = (&call.frontend().reads, KeyRange::default());
    // One step suffices unless the store lacks totals, or the revision is an old one. The progress is then unknown.
    let usage = reads.measure(view, &mut Measurement::new(all.clone(), false)).await;
    let total = usage.map_err(from_node_error)?.map_or(u64::MAX, |usage| usage.keys);
    let mut entries = reads.scan(view, &all, false, false, usize::MAX);
    let task = call.frontend().metrics.begin_task(TaskKind::Hash, 0, Instant::now().into_std());
    let mut done = 0;
    while let Some(entry) = entries.next().await {
        done += 1;
        let (key, record) = entry.map_err(from_node_error)?;
        let KeyValue { key, create_revision, mod_revision, version, lease, value } =
            KeyValue::of(key.into_bytes(), record);
        hasher.update(&key);
        // The length is included, so that a value cannot be confused with a shorter one plus the next key.
        for number in [create_revision, mod_revision, version, lease, value.len() as i64] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(&value);
        if entries.is_between_batches() {
            task.set(done, total);
            call.check_scan_deadline()?;
        }
    }
    Ok(())
}

/// Hashes all leases, yielding to other tasks between batches.
async fn hash_leases(view: &dyn View, hasher: &mut Hasher, call: &Call) -> Result<(), Status> {
    let mut last = None;
    while let Some(last_hashed) = hash_lease_batch(view, last, hasher)? {
        last = Some(last_hashed);
        yield_now().await;
        call.check_deadline()?;
    }
    Ok(())
}

/// Hashes the batch of leases that follows `after`. Returns the last id hashed, or `None` if none was left.
fn hash_lease_batch(
    view: &dyn View,
    after: Option<LeaseId>,
    hasher: &mut Hasher,
) -> Result<Option<LeaseId>, Status> {
    let mut last = None;
    for lease in view.leases(after).take(BATCH_KEYS) {
        let Lease { id, ttl_ms, .. } = lease.map_err(from_node_error)?;
        for number in [id.number(), ttl_ms] {
            hasher.update(&number.to_le_bytes());
        }
        last = Some(id);
    }
    Ok(last)
}
