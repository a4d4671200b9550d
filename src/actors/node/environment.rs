//! The environment of a node: disk, network, clocks, randomness and runtime.

use std::sync::Arc;

use crate::actors::OnFatal;
use crate::actors::membership::seeds::Seeds;
use crate::actors::peer::net::Network;
use crate::env::{Clock, Random};
use crate::metrics::Metrics;
use crate::storage::disk::Disk;

/// The dependencies that differ between a real node and a simulated one.
#[derive(Clone)]
pub struct Environment {
    pub disk: Arc<dyn Disk>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub seeds: Arc<dyn Seeds>,
    /// The runtime for Raft and for connections.
    pub runtime: tokio::runtime::Handle,
    pub metrics: Arc<Metrics>,
    pub on_fatal: OnFatal,
}
