//! The configuration of the client protocols: limits, timeouts and the follower mode.
//!
//! The node passes its settings in; this layer reads none itself. Values that no operator needs to tune are constants
//! next to their use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::Frontend;
use super::reads::ReadDelay;
use crate::env::{LoopbackOnly, Machine};
use crate::logs::{Audit, LogFormat, LogSwitch};
use crate::types::{Access, TokenHash, hash_of};
pub use conure_base::config::FollowerMode;
use conure_base::config::{HostName, Limits, Timeouts, WebOrigin};

/// The bytes of a request body that count as progress. A client that sends a byte now and then must not hold its memory for long.
pub(crate) const BODY_STEP_BYTES: usize = 256 * 1024;

/// The limits, timeouts and names of a node's client servers.
#[derive(derive_more::Debug, Clone)]
pub struct Options {
    /// The name every reply carries in `X-Conure-Served-By`.
    pub node_name: String,
    /// The startup mode that `/health` reports.
    pub mode: String,
    pub follower_mode: FollowerMode,
    /// Whether clients may only read. Applies to a node of an eventually consistent store.
    pub is_read_only: bool,
    /// Whether an eventually consistent store accepts arbitrary bytes as values, rather than only JSON.
    pub takes_any_bytes: bool,
    /// The addresses of the metaStore listener, on which every path is a key.
    pub bare_addrs: Vec<SocketAddr>,
    /// The web origins whose pages may send requests to this node.
    pub origins: Vec<WebOrigin>,
    /// The host names that local clients may use, in addition to those that cannot belong to a public web page. The
    /// protection against DNS rebinding refuses unknown names.
    pub hosts: Vec<HostName>,
    /// The machine whose clients a store without credentials serves.
    pub machine: Arc<dyn Machine>,
    /// Whether it serves all other machines too.
    pub is_open: bool,
    /// Whether other machines can reach a port on which they need no credentials. This is only reported.
    pub has_open_port: bool,
    /// Whether loopback clients may read the status of the node and its list of members without credentials.
    pub has_local_status: bool,
    pub admin_token: AdminToken,
    #[debug(skip)]
    pub users: Users,
    /// Whether every request except health probes needs a client certificate.
    pub client_cert_auth: bool,
    /// Whether the web console is served at `/ui/`.
    pub console: bool,
    /// The secrets with which nodes authenticate over HTTP.
    pub node_secrets: Vec<Bytes>,
    /// Whether nodes without a secret are accepted too, while the first one is being introduced.
    pub is_secret_mixed: bool,
    /// The handle through which requests reconfigure the logging of this process.
    pub log: LogSwitch,
    pub audit: Audit,
    /// The threshold above which a request is logged as slow; zero disables that log.
    pub slow_request: Duration,
    /// The random prefix of the request ids that this process generates.
    pub request_id_base: u64,
    /// Whether clients may request `consistency=lease`.
    pub lease_reads: bool,

    /// The limits and timeouts from the node's settings.
    pub limits: Limits,
    pub timeouts: Timeouts,
    /// The file descriptors that the client connections of all servers may use together.
    pub max_descriptors: usize,
    /// Whether both the HTTP API and etcd's API need some of those.
    pub serves_both_apis: bool,
    /// Set in a simulation, whose reads wait for a simulated disk instead of a thread.
    #[debug(skip)]
    pub read_delay: Option<ReadDelay>,
    /// A further limit on the budget that the node's memory plan gives to request and response bodies. A larger body is
    /// admitted while at most half of that budget is in use.
    pub max_body_bytes_in_flight: u32,
    /// The largest response of the etcd API. gRPC clients accept at most 2 GiB.
    pub max_response_bytes: usize,

    /// The timeout for a linearizable read to obtain its read index and its view.
    pub barrier_timeout: Duration,
    /// The timeout for a change of membership or leadership.
    pub join_timeout: Duration,
    /// The time for which a client may leave a response unread before it is disconnected.
    pub stall_timeout: Duration,
    /// The time for which an idle connection is kept open.
    pub keep_alive: Duration,
}

/// The source of the users and roles.
#[derive(Clone)]
pub enum Users {
    OfStore,
    /// The current rules of a users file.
    OfFile(watch::Receiver<Arc<Access>>),
    /// The front end of the cluster alongside which an eventually consistent store runs. They also share rate limits.
    OfCluster(Arc<Frontend>),
}

/// The hash of the token in `admin_token_file`, which grants every permission. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct AdminToken(pub(super) watch::Sender<Option<TokenHash>>);

impl AdminToken {
    pub fn new(hash: Option<TokenHash>) -> AdminToken {
        AdminToken(watch::Sender::new(hash))
    }

    /// Replaces the token if there is one, and ends the streams of the old one. Returns whether it has changed.
    pub fn replace(&self, hash: TokenHash) -> bool {
        let replace = |old: &mut TokenHash| std::mem::replace(old, hash) != hash;
        self.0.send_if_modified(|token| token.as_mut().is_some_and(replace))
    }

    pub(super) fn hash(&self) -> Option<TokenHash> {
        *self.0.borrow()
    }

    pub(super) fn matches(&self, token: &str) -> bool {
        self.hash() == Some(hash_of(token))
    }
}

impl Options {
    /// Returns whether the messages of other nodes are accepted only with a cluster secret.
    pub(crate) fn requires_secret(&self) -> bool {
        !self.node_secrets.is_empty() && !self.is_secret_mixed
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            node_name: "node1".to_owned(),
            mode: "cluster".to_owned(),
            follower_mode: FollowerMode::Forward,
            is_read_only: false,
            takes_any_bytes: false,
            bare_addrs: Vec::new(),
            origins: Vec::new(),
            hosts: Vec::new(),
            machine: Arc::new(LoopbackOnly),
            is_open: false,
            has_open_port: false,
            has_local_status: false,
            admin_token: AdminToken::default(),
            users: Users::OfStore,
            client_cert_auth: false,
            console: true,
            node_secrets: Vec::new(),
            is_secret_mixed: false,
            log: LogSwitch::new("info", LogFormat::Text).expect("`info` is a valid filter"),
            audit: Audit::default(),
            slow_request: Duration::from_secs(1),
            request_id_base: 0,
            lease_reads: false,
            limits: Limits::default(),
            timeouts: Timeouts::default(),
            max_descriptors: usize::MAX,
            serves_both_apis: false,
            read_delay: None,
            max_body_bytes_in_flight: 256 * 1024 * 1024,
            max_response_bytes: 2 << 30,
            barrier_timeout: Duration::from_secs(3),
            join_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(75),
        }
    }
}
