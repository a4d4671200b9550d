//! `--auto-compaction-mode=revision`. History retention cannot express it: that counts changes instead of revisions, and
//! trims at once, whereas etcd's watchers have until the next round to catch up.

use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::messages::{Gateway, Write};
use conuredb::types::{AuthorizedOperation, Caller, Operation};

/// The interval that etcd uses.
const INTERVAL: Duration = Duration::from_mins(5);

const TIMEOUT: Duration = Duration::from_secs(10);

/// Periodically compacts all but the last `kept` revisions. The write is not forwarded, so only the leader's succeeds.
pub async fn run(gateway: Gateway, kept: u64) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(revision @ 1..) = (gateway.state)().revision.checked_sub(kept) else { continue };
        let operation = Operation::Judged(Arc::new(AuthorizedOperation {
            epoch: gateway.security.access().epoch,
            caller: Caller { user: "@node".into(), is_admin: true },
            operation: Operation::Compact { revision },
        }));
        let write =
            Write { operation, request_id: None, timeout: TIMEOUT, forward: false, trace: None };
        let result = gateway.write.send(write).await;
        log::debug!("automatic compaction to revision {revision}: {result:?}");
    }
}
