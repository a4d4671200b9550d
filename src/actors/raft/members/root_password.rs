//! The admin `root`, whom a node with a root password creates in any store that has no users.
//!
//! The founder of a cluster writes the operations into the first entries of the log (`bootstrap`). In an existing cluster the node
//! proposes them, and serves no client until a user exists. They carry no authorization, so the state machine ignores them once
//! authentication is on: of several nodes only the first takes effect, and a late proposal resets no password.

use std::sync::Arc;

use tokio::sync::watch;

use crate::actors::messages::diagnostics::Backlog;
use crate::actors::messages::{Origin, Write};
use crate::actors::raft::context::Context;
use crate::actors::raft::write;
use crate::types::{Access, AccessChange, AccountChange, Operation, ROOT};

/// The password of `root`.
pub struct RootPassword {
    pub hash: String,
    /// The rules that are in force.
    pub access: watch::Receiver<Arc<Access>>,
}

impl RootPassword {
    /// The number of its operations. Each begins an epoch of the access rules.
    pub(super) const CHANGES: usize = 2;

    /// Returns the operations that create `root` and enable authentication.
    pub(super) fn operations(&self) -> [Operation; RootPassword::CHANGES] {
        let role = AccessChange::Account(AccountChange::AddRole { role: ROOT.into() });
        let user = AccessChange::SetUser {
            name: ROOT.into(),
            roles: Some(vec![ROOT.into()]),
            password: Some(self.hash.clone()),
        };
        [role, user].map(|change| Operation::Access(Box::new(change)))
    }
}

/// Creates `root` whenever the store has no users, until the node stops.
pub(crate) async fn create_root(context: Arc<Context>) {
    let Some(password) = &context.root_password else { return };
    let mut access = password.access.clone();
    while access.wait_for(|access| access.users.is_empty()).await.is_ok() {
        if context.not_ready.backlog() == Backlog::Nothing && context.takes_part() {
            for operation in password.operations() {
                let timeout = context.timing.no_leader_timeout();
                let request =
                    Write { operation, request_id: None, timeout, forward: true, trace: None };
                if let Err(error) = write::write(&context, Origin::default(), &request).await {
                    log::debug!("failed to create the user {ROOT}, retrying: {error}");
                    break;
                }
            }
        }
        context.next_tick(context.timing.heartbeat_interval).await;
    }
}
