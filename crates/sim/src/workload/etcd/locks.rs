//! Two clients that compete for a lock of the etcd API.
//!
//! At the revision of its response, the holder's key must be the oldest of the lock in the reference model. Its fencing
//! token, the revision that created the key, must exceed those of all holders before the call.

use std::cell::Cell;
use std::time::Duration;

use conuredb::etcd::proto::{LockRequest, LockResponse};
use conuredb::types::{Operation, Outcome, Revision};
use futures_util::future::join_all;

use crate::group::Observer;
use crate::grpc;
use crate::http::expected::with_prefix;
use crate::workload::{Workload, admin};

/// A client that waits has one watch.
pub(super) const CLIENTS: [usize; 2] = [400, 401];
const NAME: &str = "m/lock";

impl Workload {
    pub(super) async fn run_lock_clients(&self) {
        let newest_token = Cell::new(0);
        let compete = async |client| {
            while !self.is_stopped() {
                self.hold_lock(client, &newest_token)
                    .await
                    .unwrap_or_else(|message| self.violation(message));
                self.pause(10).await;
            }
        };
        join_all(CLIENTS.map(compete)).await;
    }

    async fn hold_lock(&self, client: usize, newest_token: &Cell<Revision>) -> Result<(), String> {
        let (node, grant) = (self.random_node(), Operation::LeaseGrant { ttl_ms: 2_000 });
        let Ok(Some(Outcome::Lease(lease))) =
            self.send(client, &node, "grant for a lock", grant, None).await
        else {
            return Ok(());
        };
        let (request, before) = (
            LockRequest { name: NAME.into(), lease: lease.id.number() as i64 },
            newest_token.get(),
        );
        let locked = grpc::unary(
            &self.world,
            &node,
            &admin(),
            "/v3lockpb.Lock/Lock",
            &request,
            Duration::ZERO,
        )
        .await;
        if let Ok(LockResponse { header: Some(header), key }) = locked {
            let state = self.reference.state_at(header.revision as Revision)?;
            let oldest =
                with_prefix(&state, NAME).map(|(key, record)| (record.create_revision, key)).min();
            let Some((token, _)) =
                oldest.filter(|(token, holder)| **holder == key && *token > before)
            else {
                return Err(format!(
                    "{node} gave the lock to {key:?} after token {before}, but its holder at revision {} is {oldest:?}",
                    header.revision
                ));
            };
            newest_token.update(|newest| newest.max(token));
            self.findings.record_coverage("etcd_lock_held");
            self.pause(5).await;
        }
        let _ = self
            .send(
                client,
                &self.random_node(),
                "unlock",
                Operation::LeaseRevoke { id: lease.id },
                None,
            )
            .await;
        Ok(())
    }
}
