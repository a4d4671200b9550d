//! The endpoints for operators: cluster, users, health, backup, compaction and logging.

pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod compact;
pub(crate) mod health;
pub(crate) mod log_level;
pub(crate) mod permissions;
pub(crate) mod quotas;
pub(crate) mod relay;
pub(crate) mod top;
pub(crate) mod users;
