//! The `Cluster` service, and the `Maintenance` calls that report on members or move the leader.

pub(crate) mod members;
pub(crate) mod membership;
