//! Permission changes that race with writes.
//!
//! Clients create users, and repeatedly grant and revoke one user's write permission at random nodes. That user's
//! writes are authorized against a node's current auth state, and delayed before they are sent. After a change, the
//! client reads the current revision: no later write may have been authorized under an earlier auth epoch.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::super::client::{self, key_of, view};
use super::super::group::Observer;
use super::super::timeline::Timeline;
use super::super::values::body;
use super::{ValueId, Workload};
use conure_node::actors::messages::Consistency;
use conuredb::types::{
    ADMIN, AccessChange, AuthorizedOperation, Caller, Condition, KeyRange, Lifetime, Operation,
    Outcome, Revision,
};

const USER: &str = "bob";

/// The maximum delay between authorizing a write and sending it.
const MAX_SEND_DELAY_MS: u64 = 300;

/// The observed auth epochs.
#[derive(Default)]
pub(super) struct AuthEpochs {
    /// The epoch under which each write of the user was authorized.
    authorized_in: Vec<(ValueId, u64)>,
    /// Pairs of revision and epoch: no write after the revision may carry an earlier epoch.
    effective_since: Vec<(Revision, u64)>,
}

impl Workload {
    /// Changes the user's permissions, and records a revision by which the change is in effect.
    pub(super) async fn change_permissions(&self, node: &str) {
        let Some(gateway) = self.world.gateway(node) else { return };
        let access = gateway.security.access;
        let (has_users, may_write) = {
            let access = access.borrow();
            let permissions = access.permissions_of(USER);
            (!access.users.is_empty(), permissions.is_some_and(|permissions| permissions.is_admin))
        };
        let (name, roles) = match (has_users, may_write) {
            (false, _) => (client::ADMIN_USER, vec![ADMIN.to_owned()]),
            (true, false) => (USER, vec![ADMIN.to_owned()]),
            (true, true) => (USER, Vec::new()),
        };
        let change =
            AccessChange::SetUser { name: name.to_owned(), roles: Some(roles), password: None };
        let changed =
            client::write(&self.world, node, Operation::Access(Box::new(change)), None).await;
        self.world.trace(format_args!("permission change for {name} at {node}: {changed:?}"));
        if !matches!(changed, Ok(Outcome::None)) {
            return;
        }
        // The first read ensures that this node has applied the change. The second returns a revision at which the
        // epoch read in between is in effect.
        if view(&self.world, node, Consistency::Linearizable).await.is_err() {
            return;
        }
        let epoch = access.borrow().epoch;
        let Ok(read) = view(&self.world, node, Consistency::Linearizable).await else { return };
        self.state.borrow_mut().auth_epochs.effective_since.push((read.view.revision(), epoch));
    }

    /// Authorizes a write of the user now, and sends it after a delay.
    pub(super) async fn write_as_user(&self, node: &str) {
        let Some(gateway) = self.world.gateway(node) else { return };
        let access = gateway.security.access();
        let key = key_of("user/key");
        let range = KeyRange::only(&key);
        if !access.permissions_of(USER).is_some_and(|permissions| permissions.may_write(&range)) {
            return;
        }
        let value = self.new_value(&key);
        self.state.borrow_mut().auth_epochs.authorized_in.push((value, access.epoch));
        let operation = Operation::Put {
            key,
            value: Bytes::from(body(value)),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let caller = Caller { user: USER.into(), is_admin: false };
        let authorized = AuthorizedOperation { epoch: access.epoch, caller, operation };
        sleep(Duration::from_millis(self.world.random.below(MAX_SEND_DELAY_MS))).await;
        let sent =
            client::send(&self.world, node, Operation::Judged(Arc::new(authorized)), None).await;
        self.world.trace(format_args!("{USER} puts {value} at {node}: {sent:?}"));
    }

    pub(super) fn check_permissions(&self, timeline: &Timeline) {
        let epochs = &self.state.borrow().auth_epochs;
        for (value, epoch) in &epochs.authorized_in {
            let put = timeline
                .changes()
                .iter()
                .find(|change| change.record.is_some_and(|record| record.value == *value));
            let Some(put) = put else { continue };
            self.findings.checked(1);
            let newer = epochs
                .effective_since
                .iter()
                .find(|(since, newer)| put.revision > *since && epoch < newer);
            if let Some((since, newer)) = newer {
                self.violation(format!(
                    "a write authorized in auth epoch {epoch} was applied although epoch {newer} was in \
                     effect since revision {since}: {put:?}"
                ));
            }
        }
    }
}
