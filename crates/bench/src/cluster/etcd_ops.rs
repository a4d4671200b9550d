//! The operations that are measured only through etcd's API: counts, watches and keep-alives.

use bytes::Bytes;
use conuredb::etcd::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    RangeRequest, WatchCreateRequest, WatchRequest,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;

use super::args::Op;
use super::error::ClientError;
use super::grpc::{Connection, Stream, Watcher};
use super::keys::Keys;
use super::window::Window;

const WATCH_STREAMS: usize = 10;
const WATCHES_PER_STREAM: usize = 100;
const LEASE_TTL_S: i64 = 600;

/// The grants that one client has in flight. With thousands at once, some time out at a follower of etcd.
const MAX_CONCURRENT_GRANTS: usize = 64;

/// The number of puts by which a writer may be ahead of its watchers.
const MAX_UNDELIVERED_PUTS: usize = 32;

/// Runs one client until the window closes, and verifies every response. The client owns the key `number`.
pub async fn run(
    op: Op,
    connection: &Connection,
    keys: &Keys,
    number: usize,
    leases: u16,
    window: &Window,
) -> Result<(), ClientError> {
    match op {
        Op::Watch => watch(connection, keys, number, window).await,
        Op::KeepAlive => keep_alive(connection, leases, window).await,
        _ => count(connection, keys, window).await,
    }
}

async fn count(connection: &Connection, keys: &Keys, window: &Window) -> Result<(), ClientError> {
    let [key, range_end] = [0, keys.len()].map(|number| Bytes::from(Keys::name(number)));
    let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    while let Some(started) = window.next_arrival().await {
        let count = connection.range(&request).await?.count;
        if count != keys.len() as i64 {
            return Err(
                connection.protocol_error(format!("counted {count} of {} keys", keys.len()))
            );
        }
        window.end(started);
    }
    Ok(())
}

async fn watch(
    connection: &Connection,
    keys: &Keys,
    number: usize,
    window: &Window,
) -> Result<(), ClientError> {
    let key = Keys::name(number);
    let mut streams = Vec::new();
    for _ in 0..WATCH_STREAMS {
        streams.push((create_watches(connection, &key).await?, 0));
    }
    let (key, (sender, mut puts)) = (&key, mpsc::channel(MAX_UNDELIVERED_PUTS));
    let write = async move {
        while let Ok(slot) = sender.reserve().await
            && let Some(started) = window.next_arrival().await
        {
            connection.put(key, keys.next_value(number)).await?;
            keys.record_write(number);
            slot.send(started);
        }
        Ok(())
    };
    let read = async {
        while let Some(started) = puts.recv().await {
            for (stream, received) in &mut streams {
                while *received < WATCHES_PER_STREAM {
                    let events = stream.next().await?.events;
                    if events.is_empty()
                        || events.iter().any(|it| it.kv.as_ref().is_none_or(|it| it.key != key))
                    {
                        return Err(connection.protocol_error(format!("wrong events for {key}")));
                    }
                    *received += events.len();
                }
                *received -= WATCHES_PER_STREAM;
            }
            window.end(started);
        }
        Ok(())
    };
    tokio::try_join!(write, read).map(drop)
}

async fn create_watches(connection: &Connection, key: &str) -> Result<Watcher, ClientError> {
    let create = WatchCreateRequest { key: key.to_owned().into(), ..Default::default() };
    let mut stream = connection.watch(create.clone()).await?;
    let request = WatchRequest { create_request: Some(create), ..Default::default() };
    for _ in 1..WATCHES_PER_STREAM {
        stream.send(&request)?;
        stream.wait_until_created().await?;
    }
    Ok(stream)
}

/// Renews `leases` leases on one stream. Like etcd's own client, it sends all renewals that are due without waiting
/// for a response.
async fn keep_alive(
    connection: &Connection,
    leases: u16,
    window: &Window,
) -> Result<(), ClientError> {
    let grant = async |_| {
        let request = LeaseGrantRequest { ttl: LEASE_TTL_S, ..Default::default() };
        let lease: LeaseGrantResponse =
            connection.call("/etcdserverpb.Lease/LeaseGrant", &request).await?;
        Ok::<_, ClientError>(LeaseKeepAliveRequest { id: lease.id })
    };
    let grants = stream::iter(0..leases).map(grant).buffer_unordered(MAX_CONCURRENT_GRANTS);
    let requests: Vec<_> = grants.try_collect().await?;
    let mut stream: Stream<LeaseKeepAliveResponse> =
        connection.stream("/etcdserverpb.Lease/LeaseKeepAlive", &requests[0]).await?;
    stream.next().await?;
    let mut sent = Vec::with_capacity(requests.len());
    loop {
        for request in &requests {
            let Some(started) = window.next_arrival().await else { break };
            stream.send(request)?;
            sent.push((request.id, started));
        }
        if sent.is_empty() {
            return Ok(());
        }
        for (id, started) in sent.drain(..) {
            let response = stream.next().await?;
            if (response.id, response.ttl) != (id, LEASE_TTL_S) {
                return Err(connection.protocol_error(format!("lease {id} was not renewed")));
            }
            window.end(started);
        }
    }
}
