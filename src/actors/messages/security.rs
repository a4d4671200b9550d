//! The node state that authentication and authorization need.

use std::sync::Arc;

use tokio::sync::watch;

use crate::env::{Clock, Random};
use crate::types::Access;

/// The access rules, clocks and random source used for authentication and authorization. Cheap to clone.
#[derive(Clone)]
pub struct Security {
    /// Users and their permissions, as applied on this node.
    pub access: watch::Receiver<Arc<Access>>,
    /// The log clock in milliseconds, by which tokens expire.
    pub log_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    pub wall: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
}

impl Security {
    pub fn access(&self) -> Arc<Access> {
        self.access.borrow().clone()
    }
}
