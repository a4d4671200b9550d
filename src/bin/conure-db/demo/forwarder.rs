//! The port of `--port` and of the console. Like a load balancer, it forwards each connection to a running node, so
//! clients keep working whichever node is killed or cut off.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::cluster::Cluster;

/// A client library opens up to 160 connections, and one per watch. The nodes share this process's limit on open files.
const MAX_CONNECTIONS: usize = 512;

const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Starts forwarding, and returns the URL of the console.
pub async fn start(listener: std::net::TcpListener, cluster: Arc<Cluster>) -> io::Result<String> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let scheme = if cluster.ca().is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}/ui/", listener.local_addr()?);
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    tokio::spawn(async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok((client, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                continue;
            };
            let cluster = cluster.clone();
            tokio::spawn(async move {
                // The browser sees the closed connection, and opens another.
                let _ = forward(client, &cluster).await;
                drop(permit);
            });
        }
    });
    Ok(url)
}

async fn forward(mut client: TcpStream, cluster: &Cluster) -> io::Result<()> {
    let (running, partitions) = (cluster.running().await, cluster.links.partitions());
    let peers = |one: usize| {
        let is_cut =
            |other: usize| partitions.contains(&(one, other)) || partitions.contains(&(other, one));
        running.iter().filter(|other| !is_cut(**other)).count()
    };
    let mut preferred = running.clone();
    // Among equals the last is best: experiments usually begin with the first node, which is the leader.
    preferred.sort_by_key(|number| Reverse((peers(*number), *number)));
    for number in preferred {
        if let Ok(mut node) = TcpStream::connect(cluster.http_addr(number)).await {
            client.set_nodelay(true)?;
            node.set_nodelay(true)?;
            return copy_bidirectional(&mut client, &mut node).await.map(drop);
        }
    }
    Ok(())
}
