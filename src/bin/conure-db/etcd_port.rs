//! The port of the etcd API, which is open only while the node is a member of its cluster.
//!
//! etcd clients balance their requests over all endpoints that accept connections. If a removed node kept its port
//! open, it would fail their writes and serve increasingly stale reads. A removed node therefore closes the port and
//! its connections, and reopens the port when it rejoins.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use conure_storage::storage::identity::{Identity, Standing};
use conuredb::etcd::{PortPolicy, Server};
use conuredb::os::net;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::listen::EtcdSockets;

/// Delay before the next attempt to reopen the port.
const REOPEN_BACKOFF: Duration = Duration::from_secs(5);

/// The task that opens and closes the port. Dropping it closes the port without waiting for requests in flight.
pub struct EtcdPort {
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl EtcdPort {
    /// Serves `sockets` with the server that `serve` starts, but only while `identity` shows that the node is a member.
    pub fn open(
        sockets: EtcdSockets,
        mut identity: watch::Receiver<Identity>,
        serve: impl Fn(EtcdSockets) -> Result<Server, String> + 'static,
    ) -> Result<EtcdPort, String> {
        let ports = sockets.iter().map(|(socket, policy)| Ok((socket.local_addr()?, *policy)));
        let ports: io::Result<Vec<_>> = ports.collect();
        let ports = ports.map_err(|error| format!("etcd_addr: {error}"))?;
        let is_member = !is_excluded(&identity.borrow());
        let mut server = is_member.then(|| serve(sockets)).transpose()?;
        let (stop, stopped) = oneshot::channel();
        let task = actix::spawn(async move {
            tokio::select! {
                _ = stopped => {}
                () = follow_membership(&mut server, &ports, &mut identity, &serve) => {}
            }
            if let Some(server) = server {
                server.stop().await;
            }
        });
        Ok(EtcdPort { stop: Some(stop), task })
    }

    /// Closes the port and waits for the requests in flight.
    pub async fn stop(mut self) {
        drop(self.stop.take());
        let _ = (&mut self.task).await;
    }
}

impl Drop for EtcdPort {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Stops and starts the server as the node leaves and rejoins its cluster, until the node is gone.
async fn follow_membership(
    server: &mut Option<Server>,
    ports: &[(SocketAddr, PortPolicy)],
    identity: &mut watch::Receiver<Identity>,
    serve: &impl Fn(EtcdSockets) -> Result<Server, String>,
) {
    let (address, _) = ports[0];
    loop {
        let is_open = server.is_some();
        if identity.wait_for(|identity| is_excluded(identity) == is_open).await.is_err() {
            return;
        }
        if let Some(running) = server.take() {
            log::warn!(
                "closing the etcd API on {address}: this node is no longer a cluster member; it reopens when the node rejoins"
            );
            // Stop it in a separate task, so that the responses in flight are still sent if the node begins to exit
            // meanwhile.
            let _ = actix::spawn(running.stop()).await;
            continue;
        }
        let sockets = ports.iter().map(|(at, policy)| Ok((net::bind(&at.to_string())?, *policy)));
        match sockets.collect::<io::Result<_>>().map_err(|error| error.to_string()).and_then(serve)
        {
            Ok(started) => *server = Some(started),
            Err(error) => {
                log::error!("cannot reopen the etcd API on {address}: {error}; retrying");
                sleep(REOPEN_BACKOFF).await;
            }
        }
    }
}

/// Returns whether the node takes no part in its cluster until an operator adds it again.
fn is_excluded(identity: &Identity) -> bool {
    matches!(identity.standing, Standing::Removed | Standing::LogRegressed | Standing::Diverged)
}
