//! In-memory connections to the etcd API of a simulated node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{DuplexStream, duplex};

use super::World;
use crate::environment::options;
use conuredb::etcd::{Etcd, EtcdOptions, Policy};
use conuredb::frontend::Frontend;
use conuredb::frontend::options::Options;

/// Bytes that each direction of a connection buffers.
const PIPE_BYTES: usize = 64 * 1024;

/// It is short, so that extensions of tokens race with their revocation.
pub(crate) const TOKEN_IDLE_TIME: Duration = Duration::from_secs(2);

impl World {
    /// Opens a connection to the etcd API of a node, or returns `None` if the node is down. `from` is the client address that
    /// the node sees.
    ///
    /// The server side runs among the node's actors, so it pauses and dies with them.
    pub(crate) fn connect_etcd(&self, name: &str, from: SocketAddr) -> Option<DuplexStream> {
        let mut machines = self.machines.borrow_mut();
        let running = machines.get_mut(name)?.running.as_mut()?;
        let etcd = running.etcd.get_or_insert_with(|| {
            let (gateway, metrics) = (running.gateway.clone(), running.metrics.clone());
            let (slow_reads, random) = (running.slow_reads.clone(), self.random.clone());
            let frontend = Frontend::new(gateway, metrics, Options::default())
                .with_simulated_reads(Arc::new(move || slow_reads.next_delay(&*random)));
            let options = EtcdOptions {
                url: format!("http://{name}:2379"),
                max_connections: usize::MAX,
                peers_have_tls: false,
                election_timeout: options(name, &[]).timing.election_timeout_max,
            };
            let mut policy = Policy::default();
            (policy.extends_tokens, policy.token_ttl) = (true, TOKEN_IDLE_TIME);
            Arc::new(Etcd::new(Arc::new(frontend), options, None).with_policy(policy))
        });
        let (client, server) = duplex(PIPE_BYTES);
        running.actors.spawn_local(etcd.clone().serve_connection(server, from));
        Some(client)
    }
}
