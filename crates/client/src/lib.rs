//! The Rust client of ConureDB, a distributed key-value store.
//!
//! ```no_run
//! use conure_client::types::Condition;
//! use conure_client::{Client, ClientOptions, ReadOptions};
//!
//! # async fn example() -> Result<(), conure_client::ClientError> {
//! let servers = vec!["http://127.0.0.1:8081".to_owned()];
//! let client = Client::new(servers, ClientOptions::new(rand::random()))?;
//!
//! let written = client.put(b"greeting", "hello", Condition::None).await?;
//! // Fails if another client has written the key since.
//! client.put(b"greeting", "hello again", Condition::ModRevision(written.revision)).await?;
//! let value = client.get(b"greeting", ReadOptions::default()).await?;
//! println!("{:?}", value.map(|value| value.bytes));
//! # Ok(())
//! # }
//! ```
//!
//! The client also supports range scans and streams, transactions, watches that reconnect automatically, leases, locks
//! and leader election. See `examples/` for complete programs. It requires a tokio runtime.
//!
//! | Task | Start with |
//! |---|---|
//! | Read and write keys | [`Client::get`], [`Client::put`], [`Client::update`], [`Client::delete`] |
//! | Read a range | [`Client::scan`], [`Client::items`], [`Client::stream`] |
//! | Measure a range | [`Client::count`], [`Client::usage`], [`Client::folders`] |
//! | Change several keys atomically | [`Client::txn`] |
//! | Count, or extend a TTL | [`Client::add`], [`Client::extended_txn`], [`Client::touch`] |
//! | Keep a local copy of a prefix | [`Client::mirror`] |
//! | Follow changes | [`Client::watch`], [`Client::history`] |
//! | Expire keys | [`Client::put_with_ttl`], [`Client::keep_lease`] |
//! | Coordinate processes | [`Client::lock`], [`Client::campaign`] |
//! | Authenticate | [`Client::with_credentials`], [`Client::login`] |
//! | Limit a prefix | [`Client::set_quota`], [`Client::quotas`] |
//! | Operate a cluster | [`Client::status`], [`Client::members`], [`Client::backup`] |
//! | Handle failures | [`ClientError`] |
//! | Test an application | [`testing::TemporaryNode`] |
//!
//! # Failover and retries
//!
//! A server that goes silent is left within a few seconds, if the client knows another.
//!
//! Any node can serve any request, so the client needs a live node, not the leader. It uses one server until that
//! server fails and then moves to the next. In the background it discovers the other members through `/raft/config`, so
//! it keeps working after the initial servers have been replaced.
//!
//! Transient failures are retried with exponential backoff until `ClientOptions::timeout`. A write whose connection
//! breaks, or that gets a 504, may have been applied. It carries an `Idempotency-Key`, so it is safe to retry too. If
//! its outcome is still unknown at the deadline, the error reports that: see [`Applied`].
//!
//! `https://` servers require this crate's `tls` feature. Use [`Tls`] if the system does not trust their certificates.
//!
//! # Source layout
//!
//! ```text
//! put, get, scan …   kv.rs        key-value operations
//! update             update.rs    read-modify-write
//! add, touch, copy   modify.rs    writes derived from the current value
//! mirror             mirror.rs    a live copy of a prefix
//! items              items.rs     a whole range, page by page
//! page               page.rs      a page with a token for the next one
//! get_many           many.rs      several keys at one revision
//! count, folders     usage.rs     the number and the size of keys
//! stream             stream.rs    a whole range as one response, split by lines.rs
//! history            history.rs   the versions of a key
//! txn                txn.rs       transactions
//! lease_…            leases.rs    leases; keeper.rs sends keepalives
//! lock               lock.rs      distributed locks, built on queue.rs
//! campaign, observe  election.rs  leader election, built on queue.rs
//! status, join …     cluster.rs   cluster administration
//! login, access …    access.rs    authentication, users, roles and tokens
//! quotas             quotas.rs    limits on prefixes
//! observe_node       observe.rs   status and metrics of a specific node
//! backup             backup.rs    backup download
//!      │
//!   transport.rs     the retry loop: failover, backoff, redirects
//!      ├── admission.rs  the limit on connections
//!      ├── servers.rs    configured and discovered servers
//!      ├── liveness.rs   detection of a silent server
//!      ├── tls.rs        trusted CAs and the client certificate
//!      └── sessions.rs   idempotency keys
//!   watch.rs         resumable watches; events.rs parses the event stream
//!   call.rs          requests, size-limited responses, classification of failures
//!   error.rs         error types
//!   testing.rs       a temporary node for tests
//!
//!   addr.rs          addresses, shared with the server; it imports no other module of this crate
//! ```
//!
//! [`types`] and [`api`] are defined in the crate `conure-types`, which the server and its storage engine also use.

#![warn(missing_docs)]

use std::sync::Arc;
use std::time::Duration;

use reqwest::redirect::Policy;

mod access;
pub mod addr;
mod admission;
mod backup;
mod call;
mod cluster;
mod election;
mod error;
mod events;
mod history;
mod items;
mod keeper;
mod kv;
mod leases;
mod lines;
mod liveness;
mod lock;
mod many;
mod mirror;
mod modify;
mod observe;
mod page;
mod past;
#[doc(hidden)]
pub mod pending;
#[doc(hidden)]
pub mod progress;
mod queue;
mod quotas;
mod replicas;
#[doc(hidden)]
pub mod resolver;
mod round;
mod servers;
mod sessions;
mod stream;
pub mod testing;
mod timeouts;
mod tls;
mod transport;
mod txn;
mod update;
mod usage;
mod watch;

#[doc(inline)]
pub use conure_types::{api, types};

pub use access::Credentials;
pub use backup::{Backup, BackupError};
pub use cluster::{LogLevel, Ready};
pub use election::{ELECTION_PREFIX, Leader, Leadership, Observer};
pub use error::{Applied, ClientError, ErrorKind, Problem};
pub use items::Items;
pub use keeper::{LeaseKeeper, LeaseLost};
pub use kv::{Deleted, ReadOptions, Scan, Value};
pub use lock::{LOCK_PREFIX, Lock};
pub use mirror::{Mirror, MirrorError, Snapshot};
pub use modify::{AddError, Added, CopyOptions};
#[doc(hidden)]
pub use observe::Obstacles;
pub use observe::{Observation, Samples};
pub use page::KeyPage;
pub use past::{Moment, PastEvent, PastKeys};
pub use queue::RecipeError;
pub use stream::Records;
pub use tls::Tls;
#[cfg(feature = "tls")]
pub use tls::crypto;
pub use txn::txn_document;
pub use update::UpdateOptions;
pub use usage::Folders;
#[doc(hidden)]
pub use watch::initial::{InitialWatcher, Update};
pub use watch::{Event, EventKind, Keys, Watch, WatchCloser, Watcher};

pub use api::cluster::{Compacting, Health, Join, Member, Members, Peer, Stats, Status};
pub use api::health::{ClusterHealth, HealthProblem, MemberHealth, RunningTask, Severity, Verdict};
pub use api::item::{BadItem, History, Item, Page, Version, VersionKind};
pub use api::lease::{LeaseInfo, LeaseKeys, LeasePage};
pub use api::top::{Grouping, MissingMember, Top, TopEntry};
pub use api::txn::{ExtendedOpResult, ExtendedTxnDone, TxnDone, TxnOpResult};
pub use api::usage::{PrefixUsage, Quota, Usage};
pub use api::write::{DeletedBatch, DeletedRange, Written};

/// The default limit on the size of a response. It fits the largest value that a server can be configured to accept (64
/// MiB) in base64. A larger scan page is rejected and must be requested in smaller pages.
const MAX_REPLY_BYTES: usize = 96 * 1024 * 1024;

/// The idle timeout of a watch or backup stream. Watches get a heartbeat every 15 s, and a backup waits only for the
/// server's disk.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(40);

/// Long enough for several elections (of about 600 ms each), or for one slow write.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// Client settings.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use conure_client::ClientOptions;
///
/// let options = ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::new(rand::random()) };
/// assert_eq!(options.connect_timeout, Duration::from_secs(1));
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The seed for idempotency keys and backoff jitter. It must be random and unique to each client: a second client
    /// with the same seed would receive the results of the first one's writes.
    pub seed: u128,
    /// The timeout of one operation, including all retries. Defaults to 15 s.
    pub timeout: Duration,
    /// The time for which an attempt waits for the response, and for each further part of it. It does not limit the upload of more
    /// than 64 KiB. The default of 7 s exceeds the server's `timeouts.write` (5 s), so that a slow write gets the server's 504
    /// instead of a closed connection.
    pub attempt_timeout: Duration,
    /// The timeout for establishing a connection, after the host name has been looked up. Defaults to 1 s.
    pub connect_timeout: Duration,
    /// The connection retry timeout: how long to keep retrying while no server accepts a connection and no attempt can
    /// have been applied. Use the value of `timeout` (the default) to survive a node restart, or less to fail fast in
    /// an interactive tool.
    pub patience: Duration,
    /// The maximum size of a response body. Defaults to 96 MiB. In a range stream or a watch it limits each record
    /// instead, with an allowance for JSON escaping.
    pub max_reply_bytes: usize,
    /// The certificates for `https://` servers.
    pub tls: Tls,
}

impl ClientOptions {
    /// Returns the default options. `seed` must be random and unique to the client.
    pub fn new(seed: u128) -> ClientOptions {
        ClientOptions {
            seed,
            timeout: DEFAULT_TIMEOUT,
            patience: DEFAULT_TIMEOUT,
            attempt_timeout: Duration::from_secs(7),
            connect_timeout: Duration::from_secs(1),
            max_reply_bytes: MAX_REPLY_BYTES,
            tls: Tls::default(),
        }
    }
}

/// A client of one cluster. It is cheap to clone, and clones share connections and discovered servers.
///
/// # Examples
///
/// ```
/// use conure_client::{Client, ClientOptions};
///
/// let servers = vec!["node1:8081".to_owned(), "http://node2:8081".to_owned()];
/// let client = Client::new(servers, ClientOptions::new(rand::random()))?;
/// assert_eq!(client.servers(), ["http://node1:8081", "http://node2:8081"]);
/// # Ok::<(), conure_client::ClientError>(())
/// ```
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    is_eventual: bool,
    /// The value of the `Authorization` header.
    authorization: Option<Arc<str>>,
    /// The deadline of an operation that consists of several steps.
    deadline: Option<tokio::time::Instant>,
    pending: Option<pending::PendingCalls>,
}

struct Shared {
    http: reqwest::Client,
    servers: servers::Servers,
    /// The host names that need no lookup, in lower case.
    resolved_hosts: Vec<String>,
    probes: liveness::Probes,
    admission: admission::Admission,
    sessions: sessions::SessionPool,
    backoff: transport::Backoff,
    options: ClientOptions,
}

impl Client {
    /// Creates a client with an initial list of servers, each `http://host:port`, `https://host:port` or `host:port`.
    /// A path may follow, as for a proxy; the client then discovers no other members.
    ///
    /// With any [`Tls`] setting, `host:port` means `https://`. No connection is opened until the first request.
    ///
    /// # Errors
    ///
    /// `NoServers` if the list is empty. `BadServer` if an address is invalid, or if TLS is needed and the `tls`
    /// feature is disabled. `Setup` if the HTTP client cannot be built, for example because a certificate is invalid.
    pub fn new(servers: Vec<String>, options: ClientOptions) -> Result<Client, ClientError> {
        Client::with_resolved_hosts(servers, options, &[])
    }

    /// Creates a client that connects to the given socket address for each of these host names, like curl's
    /// `--resolve`. TLS and the `Host` header still use the name.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::new`].
    pub fn with_resolved_hosts(
        servers: Vec<String>,
        options: ClientOptions,
        hosts: &[(&str, std::net::SocketAddr)],
    ) -> Result<Client, ClientError> {
        let servers = servers::Servers::new(&servers, &options.tls)?;
        let mut builder = tls::builder(&options.tls, &servers)?;
        for (host, address) in hosts {
            builder = builder.resolve(&host.to_ascii_lowercase(), *address);
        }
        let http = builder
            // Redirects are followed by `transport`, which keeps method, body and headers.
            .redirect(Policy::none())
            .no_proxy()
            .dns_resolver(Arc::new(resolver::HttpResolver))
            .tcp_nodelay(true)
            .connect_timeout(options.connect_timeout)
            .build()
            .map_err(ClientError::Setup)?;
        Ok(Client {
            is_eventual: false,
            authorization: None,
            deadline: None,
            pending: None,
            shared: Arc::new(Shared {
                http,
                servers,
                resolved_hosts: hosts.iter().map(|(host, _)| host.to_ascii_lowercase()).collect(),
                probes: liveness::Probes::default(),
                admission: admission::Admission::new(),
                sessions: sessions::SessionPool::new(options.seed),
                backoff: transport::Backoff::new(options.seed),
                options,
            }),
        })
    }

    /// Returns this client, directed at the eventually consistent store that the servers run in addition to the Raft
    /// store (`eventual: true`).
    pub fn eventual(self) -> Client {
        Client { is_eventual: true, ..self }
    }

    /// Returns whether this client was made by [`Client::eventual`].
    pub fn is_eventual(&self) -> bool {
        self.is_eventual
    }

    /// Returns the timeout of one operation, including all retries.
    pub fn timeout(&self) -> Duration {
        self.shared.options.timeout
    }

    /// Returns the known servers: first the configured ones, then those discovered.
    pub fn servers(&self) -> Vec<String> {
        self.shared.servers.all()
    }

    /// Returns the server that the next request will be sent to.
    pub fn current_server(&self) -> String {
        self.shared.servers.current()
    }
}
