//! The FIFO wait queue behind locks and elections.
//!
//! Each client in the queue has a key: the queue's name, `/`, and the client's lease id. Keys are ordered by create
//! revision, and the first one belongs to the holder. etcd's client-side lock and election recipes use the same keys,
//! so all clients share one queue. A key expires with its lease, so a failed client blocks the others for at most its
//! TTL. (`crates/client` does the same over HTTP.)
//!
//! A waiter watches only its predecessor's key and its own, so a deletion wakes a single successor.

use std::mem::DropGuard;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use tonic::{Code, Status};

use crate::etcd::error::{EtcdError, from_node_error, from_refusal, from_rejected_write};
use crate::etcd::kv::listing;
use crate::etcd::kv::scan::{RangeQuery, RevisionBounds, SortTarget};
use crate::etcd::proto::KeyValue;
use crate::etcd::rpc::call::Call;
use crate::frontend::{access_control, node, trace};
use crate::types::{
    Compare, Key, KeyRange, LeaseId, Lifetime, MAX_KEY_BYTES, Operand, Operation, Outcome,
    Relation, Revision, Txn, TxnOp,
};
use conure_node::actors::messages::{Feed, RequestError, View, Watch};

/// The key range of a queue: the holder and all waiters for one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Queue(pub KeyRange);

impl Queue {
    pub(crate) fn new(name: &Bytes) -> Queue {
        // No key starts with a longer name either, and an observer keeps the range for long.
        let name = &name[..name.len().min(MAX_KEY_BYTES)];
        Queue(KeyRange::prefix([name, b"/"].concat()))
    }

    /// Returns the key at the head of the queue, which is that of the holder.
    pub(crate) async fn holder(
        &self,
        view: &Arc<dyn View>,
        call: &Call,
    ) -> Result<Option<KeyValue>, Status> {
        let query =
            RangeQuery { limit: 1, sort_by: SortTarget::Create, ..RangeQuery::all(self.0.clone()) };
        listing::first(view, &query, call).await
    }

    /// Returns the key for a lease. The id is formatted as in Go: signed hexadecimal.
    fn key_for(&self, lease: LeaseId) -> Result<Key, Status> {
        let number = lease.number() as i64;
        let sign = if number < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", number.unsigned_abs());
        let key = Key::new([&self.0.start[..], suffix.as_bytes()].concat());
        key.map_err(|_| EtcdError::TooLarge.into())
    }
}

/// A position in a queue.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    queue: Queue,
    pub key: Key,
    /// The key's create revision. The lowest is at the head.
    pub create_revision: Revision,
}

impl Waiter {
    /// Joins a queue. If the lease already has a key in the queue, that key keeps its position, and its current value
    /// is returned too.
    pub(crate) async fn join(
        queue: Queue,
        lease: LeaseId,
        value: Bytes,
        call: &Call,
    ) -> Result<(Waiter, Option<Bytes>), Status> {
        let key = queue.key_for(lease)?;
        trace::record_key(&key.clone().into_bytes());
        // A client that cannot read the other keys could never learn that it has reached the head.
        access_control::check_read(call.frontend(), &queue.0).map_err(from_node_error)?;
        let put = TxnOp::Put { key: key.clone(), value, lifetime: Lifetime::Lease(lease) };
        loop {
            let (is_new, revision) =
                transact(vec![is_created_at(&key, 0)], put.clone(), call).await?;
            if is_new {
                return Ok((Waiter { queue, key, create_revision: revision }, None));
            }
            let (state, _permit) = call.read_after_applying(revision).await?;
            let record = call.frontend().reads.get(&state.view, &key).await;
            if let Some(record) = record.map_err(from_node_error)? {
                let waiter = Waiter { queue, key, create_revision: record.create_revision };
                return Ok((waiter, Some(record.value)));
            }
            // The key was deleted between the transaction and the read.
            call.check_deadline()?;
        }
    }

    /// Waits until all earlier keys are deleted, and returns a revision at which that holds. Returns `None` if the
    /// waiter's own key was deleted.
    ///
    /// A client that disconnects or times out meanwhile is removed from the queue.
    pub(crate) async fn wait(&self, call: &Arc<Call>) -> Result<Option<Revision>, Status> {
        call.release_request_hold();
        let cleanup = trace::with_current_context(self.clone().leave(call.clone()));
        let cleanup_guard =
            DropGuard::new(Box::pin(cleanup), |cleanup| drop(tokio::spawn(cleanup)));
        let waited = call.within_client_timeout(self.wait_for_head(call)).await?;
        // The waiter's key has already been written, so a failure to reach the leader is reported as an unknown
        // outcome and not as a refusal.
        let waited = waited.map_err(|status| match status.code() {
            Code::Unavailable => EtcdError::LeaderFailed.into(),
            _ => status,
        })?;
        drop(DropGuard::dismiss(cleanup_guard));
        Ok(waited)
    }

    async fn wait_for_head(&self, call: &Call) -> Result<Option<Revision>, Status> {
        let mut watcher_permit = None;
        loop {
            // The read must be linearizable. A lagging member may have applied the deletion of the predecessor's key
            // but not a later deletion of the waiter's own key, and would then grant the lock wrongly.
            let read = |attempt: Arc<Call>| async move { attempt.read(false).await };
            let (state, permit) = call.retry(read).await?;
            let (call, read_revision) = (call.for_next_request(), state.view.revision());
            if !self.is_queued(&state.view, &call).await? {
                return Ok(None);
            }
            let Some(predecessor) = self.predecessor(&state.view, &call).await? else {
                return Ok(Some(read_revision));
            };
            drop((state, permit));
            if watcher_permit.is_none() {
                watcher_permit = Some(call.frontend().admission.watcher().map_err(from_refusal)?);
            }
            tokio::select! {
                result = wait_for_deletion(&predecessor, read_revision, &call) => result?,
                result = wait_for_deletion(&self.key, read_revision, &call) => result?,
            }
        }
    }

    async fn is_queued(&self, view: &Arc<dyn View>, call: &Call) -> Result<bool, Status> {
        let record = call.frontend().reads.get(view, &self.key).await.map_err(from_node_error)?;
        Ok(record.is_some_and(|record| record.create_revision == self.create_revision))
    }

    /// Returns the predecessor: the last key created before this one.
    async fn predecessor(&self, view: &Arc<dyn View>, call: &Call) -> Result<Option<Key>, Status> {
        // Nothing is older than revision 1, and a bound of 0 would mean unbounded.
        let max_revision = self.create_revision as i64 - 1;
        if max_revision == 0 {
            return Ok(None);
        }
        let query = RangeQuery {
            limit: 1,
            sort_by: SortTarget::Create,
            is_descending: true,
            created: RevisionBounds { min: 0, max: max_revision },
            with_values: false,
            ..RangeQuery::all(self.queue.0.clone())
        };
        let found = listing::first(view, &query, call).await?;
        Ok(found.as_ref().map(stored_key))
    }

    /// Leaves the queue, unless the key is at the head: another call with the same lease may already have told the
    /// client that it holds the lock or the leadership.
    async fn leave(self, call: Arc<Call>) -> Result<(), Status> {
        loop {
            let call = call.for_next_request();
            let (state, permit) = call.read(false).await?;
            let first = self.queue.holder(&state.view, &call).await?;
            let Some(first) = first.filter(|first| first.key != self.key.as_bytes()) else {
                return Ok(());
            };
            if !self.is_queued(&state.view, &call).await? {
                return Ok(());
            }
            drop((state, permit));
            let head_is_unchanged =
                is_created_at(&stored_key(&first), first.create_revision as u64);
            let delete = TxnOp::Delete { range: KeyRange::only(&self.key) };
            let compare = vec![is_created_at(&self.key, self.create_revision), head_is_unchanged];
            if let (true, _) = transact(compare, delete, &call).await? {
                return Ok(());
            }
        }
    }
}

/// Returns the key of a record that was read from the store.
pub(crate) fn stored_key(record: &KeyValue) -> Key {
    Key::new(record.key.clone()).expect("the store contains only valid keys")
}

/// Runs `operation` if all comparisons hold. Returns whether it ran, and the revision.
pub(crate) async fn transact(
    compare: Vec<Compare>,
    operation: TxnOp,
    call: &Call,
) -> Result<(bool, Revision), Status> {
    if let TxnOp::Put { value, .. } = &operation
        && value.len() > call.frontend().options.limits.max_value_bytes
    {
        return Err(EtcdError::TooLarge.into());
    }
    let txn = Txn::new(compare, vec![operation], Vec::new())
        .expect("a single operation cannot write a key twice");
    match call.write(Operation::Txn(txn)).await? {
        Outcome::Txn { succeeded, revision, .. } => Ok((succeeded, revision)),
        outcome => Err(from_rejected_write(outcome)),
    }
}

/// Builds a comparison that holds if `key` was created at `revision`, or, for 0, if it does not exist.
pub(crate) fn is_created_at(key: &Key, revision: Revision) -> Compare {
    Compare { key: key.clone(), is: Relation::Equal, to: Operand::CreateRevision(revision) }
}

/// Watches `range` for changes after revision `after`.
pub(crate) async fn watch_changes(
    range: KeyRange,
    after: Revision,
    call: &Call,
) -> Result<Feed, RequestError> {
    let from = Some(after + 1);
    let request = Watch { range, from, previous: false, progress_every: None };
    Ok(node::watch(request, call.frontend()).await?.feed)
}

/// Returns whether a feed that ended with `error` can be replaced after reading the keys again.
pub(crate) fn is_resumable(error: &RequestError) -> bool {
    use RequestError::{NotReady, RevisionTrimmed, SlowWatcher};
    matches!(error, RevisionTrimmed { .. } | SlowWatcher | NotReady { .. })
}

/// Resolves when `key` is deleted after revision `after`, or when the watch cannot continue and the caller must read
/// again.
async fn wait_for_deletion(key: &Key, after: Revision, call: &Call) -> Result<(), Status> {
    let mut feed = match watch_changes(KeyRange::only(key), after, call).await {
        Err(RequestError::RevisionTrimmed { .. }) => return Ok(()),
        feed => feed.map_err(from_node_error)?,
    };
    loop {
        match feed.next().await {
            Some(Ok(batch)) if batch.events.iter().all(|event| event.record.is_some()) => {}
            Some(Ok(_)) | None => return Ok(()),
            Some(Err(error)) if is_resumable(&error) => return Ok(()),
            Some(Err(error)) => return Err(from_node_error(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_key_matches_the_go_client() {
        let key = |name: &'static str, lease: i64| {
            let lease = LeaseId::new(lease as u64).expect("the id is not 0");
            Queue::new(&name.into()).key_for(lease).map(|key| key.to_string()).ok()
        };
        assert_eq!(key("l", 0x694d_7f1a_2b3c_0a07).as_deref(), Some("l/694d7f1a2b3c0a07"));
        assert_eq!(key("a/b", 0x1f).as_deref(), Some("a/b/1f"));
        assert_eq!(key("", -0x1f).as_deref(), Some("/-1f"));
        assert_eq!(key("l", i64::MIN).as_deref(), Some("l/-8000000000000000"));
        assert_eq!(key(Box::leak("l".repeat(4_095).into_boxed_str()), 1), None);
    }
}
