//! The quiet user, who puts a key, gets it and renews a lease, each every 20 ms.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use conuredb::etcd::proto::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::error::ClientError;
use crate::cluster::grpc::{Connection, SCHEME, Stream};
use crate::cluster::http::HttpClient;
use crate::stats::percentile;

const INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(5);
const LEASE_TTL_S: i64 = 3;
const KEY: &str = "quiet/a";
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);

/// The measurements of the quiet user's requests.
pub struct Experience {
    /// The p99 of its puts, gets and renewals.
    pub p99_ms: Vec<f64>,
    pub errors: u64,
    pub has_lost_lease: bool,
}

#[derive(Clone, Copy)]
enum Probe {
    Put,
    Get,
    Renewal,
}

/// The connection of one probe, with the id of the lease.
enum Client {
    Grpc(Connection, i64),
    Http(HttpClient, String),
}

/// Grants the lease, calls `on_start`, and sends requests for `duration`.
pub async fn run(
    address: &str,
    duration: Duration,
    on_start: impl FnOnce(),
) -> Result<Experience, ClientError> {
    let mut first = Client::with_new_lease(address).await?;
    first.send(Probe::Put).await?;
    on_start();
    let (end, errors, has_lost_lease) = (Instant::now() + duration, Cell::new(0), Cell::new(false));
    let probes = [Probe::Put, Probe::Get, Probe::Renewal].map(async |probe| {
        let (mut client, mut latencies_ms) = (first.another(address).await?, Vec::new());
        while Instant::now() < end {
            let started = Instant::now();
            let result = timeout(TIMEOUT, client.send(probe)).await;
            // A slow request also delays those that were due meanwhile.
            let delays =
                std::iter::successors(Some(started.elapsed()), |it| it.checked_sub(INTERVAL));
            latencies_ms.extend(delays.map(|delay| delay.as_secs_f64() * 1e3));
            match result {
                Ok(Ok(has_lease)) => has_lost_lease.update(|was_lost| was_lost || !has_lease),
                _ => {
                    errors.update(|count| count + 1);
                    client = first.another(address).await?;
                }
            }
            sleep(INTERVAL).await;
        }
        Ok::<_, ClientError>(percentile(&latencies_ms, 99.0).unwrap_or(f64::NAN))
    });
    let p99_ms = try_join_all(probes).await?;
    Ok(Experience { p99_ms, errors: errors.get(), has_lost_lease: has_lost_lease.get() })
}

impl Client {
    async fn with_new_lease(address: &str) -> Result<Client, ClientError> {
        if address.starts_with(SCHEME) {
            let connection = Connection::open(address).await?;
            let grant = LeaseGrantRequest { ttl: LEASE_TTL_S, ..Default::default() };
            let lease: LeaseGrantResponse =
                connection.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
            return Ok(Client::Grpc(connection, lease.id));
        }
        let mut client = HttpClient::connect(address).await?;
        let lease = client.send("POST", &format!("/leases?ttl={LEASE_TTL_S}s"), b"").await?;
        let lease: Value = serde_json::from_slice(&lease).unwrap_or_default();
        Ok(Client::Http(client, lease["id"].as_str().unwrap_or_default().to_owned()))
    }

    /// Returns a client that can send at the same time as this one.
    async fn another(&self, address: &str) -> Result<Client, ClientError> {
        Ok(match self {
            Client::Grpc(connection, lease) => Client::Grpc(connection.clone(), *lease),
            Client::Http(_, lease) => {
                Client::Http(HttpClient::connect(address).await?, lease.clone())
            }
        })
    }

    /// Sends one request. Returns false if it found the lease expired.
    async fn send(&mut self, probe: Probe) -> Result<bool, ClientError> {
        let value = match (probe, self) {
            (Probe::Put, Client::Grpc(connection, _)) => {
                return connection.put(KEY, VALUE).await.map(|()| true);
            }
            (Probe::Put, Client::Http(client, _)) => {
                return client.put(KEY, &VALUE).await.map(|()| true);
            }
            (Probe::Get, Client::Grpc(connection, _)) => connection.get(KEY, false).await?,
            (Probe::Get, Client::Http(client, _)) => client.get(KEY, false).await?,
            (Probe::Renewal, Client::Grpc(connection, lease)) => {
                let request = LeaseKeepAliveRequest { id: *lease };
                let mut stream: Stream<LeaseKeepAliveResponse> =
                    connection.stream("/etcdserverpb.Lease/LeaseKeepAlive", &request).await?;
                return Ok(stream.next().await?.ttl > 0);
            }
            (Probe::Renewal, Client::Http(client, lease)) => {
                return match client.send("POST", &format!("/leases/{lease}/keepalive"), b"").await {
                    Err(ClientError::UnexpectedResponse { status: 404, .. }) => Ok(false),
                    result => result.map(|_| true),
                };
            }
        };
        assert_eq!(value, Some(VALUE), "the quiet user read a wrong value");
        Ok(true)
    }
}
