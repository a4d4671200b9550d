//! Snapshots, hashes and defragmentation of the `Maintenance` service, and the health endpoints of the etcd port.

pub(crate) mod defragment;
pub(crate) mod hash;
pub(crate) mod http_endpoints;
pub(crate) mod probes;
pub(crate) mod snapshot;
