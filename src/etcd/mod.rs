//! Layer 3: the etcd v3 API, over gRPC and as JSON. Translates calls into actor messages, and their results into
//! responses.
//!
//! Like `http`, it is built on [`crate::frontend`] and reaches the node only through messages. docs/ETCD.md lists the
//! supported calls.
//!
//! In reading order:
//!
//! | module | contents |
//! |---|---|
//! | `proto`, `encoding` | the protobuf messages; their protobuf and JSON encoding, within the memory budgets |
//! | `transport` | the listener, its worker threads, and HTTP/2 |
//! | `rpc` | endpoints and dispatch; unary and streaming calls; the JSON gateway; read-your-writes on a member |
//! | `kv` | `Range`, `Put`, `DeleteRange`, `Txn` and `Compact` |
//! | `watch` | watches |
//! | `lease` | leases, and the stream that renews them in batches |
//! | `concurrency` | the lock and election services, and their wait queue |
//! | `auth` | authentication, users and roles |
//! | `cluster` | member list, status and alarms; membership and leadership changes |
//! | `maintenance` | snapshots, hashes and defragmentation; health, version and metrics over plain HTTP |
//! | `policy` | the behaviour that etcd's flags control |
//! | `error` | etcd's error codes and texts, which clients compare byte for byte |
//! | `coalescing` | coalescing of small writes to a connection |
//! | `fuzzing` | entry points for the fuzz targets |

mod auth;
mod cluster;
#[doc(hidden)]
pub mod coalescing;
mod concurrency;
mod encoding;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod kv;
mod lease;
mod maintenance;
mod policy;
#[doc(hidden)]
pub mod proto;
mod rpc;
mod tenure;
mod transport;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync;
use tokio_rustls::TlsAcceptor;

use crate::frontend::Frontend;
use crate::frontend::tls::{ClientTls, ClientVerifier};
use crate::metrics::GrpcMetrics;
use conure_node::actors::messages::Capacity;
use kv::page_counts::PageCounts;
use rpc::consistency::AcknowledgedRevision;

#[doc(hidden)]
pub use cluster::members::VERSION;
pub use policy::{Policy, PortPolicy};
pub use transport::server::Server;

/// The concurrent calls, including queued ones, that are allowed beyond one for each permitted connection, as far as the
/// memory allows. Clients open a
/// thousand at once and expect them to be queued; etcd refuses beyond 5,000 writes.
const EXTRA_CALLS: usize = 8_192;

/// The calls that the writes of heavy clients leave to other clients.
const RESERVED_CALLS: usize = 1_024;

/// The options of the etcd API, in addition to those shared with the other protocols.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// The client URLs that this node advertises, separated by commas.
    pub url: String,
    pub max_connections: usize,
    /// Whether nodes use TLS with each other.
    pub peers_have_tls: bool,
    /// The unit of the time for which calls and streams wait for a leader.
    pub election_timeout: Duration,
    pub policy: Policy,
}

/// The state shared by all calls to a server.
pub struct Etcd {
    frontend: Arc<Frontend>,
    options: EtcdOptions,
    slots: rpc::slots::Slots,
    write_capacity: Capacity,
    page_counts: PageCounts,
    grpc_metrics: GrpcMetrics,
    acknowledged_revision: AcknowledgedRevision,
    /// Whether the server is shutting down.
    closing: sync::watch::Sender<bool>,
    /// Whether there has been no leader for longer than an election takes.
    is_leaderless: sync::watch::Sender<bool>,
    tenure: tenure::Tenure,
    tls: Option<(TlsAcceptor, Arc<ClientVerifier>)>,
}

impl Etcd {
    /// Creates the shared state. With `tls`, clients on other machines must use TLS.
    pub fn new(frontend: Arc<Frontend>, options: EtcdOptions, tls: Option<ClientTls>) -> Etcd {
        let tls = tls.map(|ClientTls { mut config, judge: verifier }| {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            (TlsAcceptor::from(Arc::new(config)), verifier)
        });
        let [closing, is_leaderless] = [(); 2].map(|()| sync::watch::Sender::new(false));
        let [calls, waiters] = [options.max_connections, frontend.options.limits.max_watchers]
            .map(|count| count.saturating_add(EXTRA_CALLS));
        let slots = rpc::slots::Slots::new(calls, waiters, &frontend.gateway.memory);
        let write_capacity = Capacity {
            in_flight: frontend.options.limits.max_inflight_writes,
            total: calls - RESERVED_CALLS,
            reserve: RESERVED_CALLS,
        };
        let acknowledged = AcknowledgedRevision::default();
        Etcd {
            frontend,
            options,
            slots,
            write_capacity,
            page_counts: PageCounts::default(),
            grpc_metrics: GrpcMetrics::new(rpc::endpoint::grpc_methods()),
            acknowledged_revision: acknowledged,
            closing,
            is_leaderless,
            tenure: tenure::Tenure::default(),
            tls,
        }
    }
}
