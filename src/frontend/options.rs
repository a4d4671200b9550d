//! The configuration of the client protocols: limits, timeouts and the follower mode.
//!
//! The node passes its settings in; this layer reads none itself. Values that no operator needs to tune are constants
//! next to their use.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use crate::config::FollowerMode;
use crate::config::{HostName, Limits, Timeouts, WebOrigin};
use crate::env::{LoopbackOnly, Machine};
use crate::logs::{Audit, LogFormat, LogSwitch};
use crate::memory::{Demand, MemoryPlan};
use crate::types::TokenHash;

/// The bytes of a request body that count as progress. A client that sends a byte now and then must not hold its memory for long.
pub(crate) const BODY_STEP_BYTES: usize = 256 * 1024;

/// The limits, timeouts and names of a node's client servers.
#[derive(Debug, Clone)]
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
    /// The address of the metaStore listener, if there is one. On that listener every path is a key.
    pub bare_addr: Option<SocketAddr>,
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
    /// The hash of the token in `admin_token_file`, which grants every permission.
    pub admin_token: Option<TokenHash>,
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
    /// The budgets of the process. Set it with [`Options::with_memory`].
    #[doc(hidden)]
    pub memory: MemoryPlan,
    /// The budget for request and response bodies held at the same time. A larger body is admitted while at most half of it is
    /// in use.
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

impl Options {
    /// Returns whether the messages of other nodes are accepted only with a cluster secret.
    pub(crate) fn requires_secret(&self) -> bool {
        !self.node_secrets.is_empty() && !self.is_secret_mixed
    }

    /// Takes the memory limits from the plan of the process.
    #[doc(hidden)]
    pub fn with_memory(self, memory: MemoryPlan) -> Options {
        let max_body_bytes_in_flight = u32::try_from(memory.body_bytes()).unwrap_or(u32::MAX);
        Options { memory, max_body_bytes_in_flight, ..self }
    }

    /// Sets the memory limits to those of a node whose process may use `memory_bytes`.
    pub fn fitted_to_memory(self, memory_bytes: Option<u64>) -> Options {
        self.with_memory(MemoryPlan::new(memory_bytes, Demand::default()))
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
            bare_addr: None,
            origins: Vec::new(),
            hosts: Vec::new(),
            machine: Arc::new(LoopbackOnly),
            is_open: false,
            has_open_port: false,
            has_local_status: false,
            admin_token: None,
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
            memory: MemoryPlan::default(),
            max_body_bytes_in_flight: 256 * 1024 * 1024,
            max_response_bytes: 2 << 30,
            barrier_timeout: Duration::from_secs(3),
            join_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(75),
        }
    }
}
