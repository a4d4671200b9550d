//! The HTTP and etcd servers of a simulated node.
//!
//! They die with the node and hang with its process, but keep running while only its disk is stalled.

use std::cell::OnceCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::web::Data;
use tokio::io::{DuplexStream, duplex};
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{Instant, timeout};

use super::{RunningNode, World};
use crate::environment::options;
use conuredb::etcd::{Etcd, EtcdOptions, Policy};
use conuredb::frontend::Frontend;
use conuredb::frontend::options::Options;
use conuredb::http::State;

/// Bytes that each direction of a connection buffers.
const PIPE_BYTES: usize = 64 * 1024;

/// It is short, so that extensions of tokens race with their revocation.
pub(crate) const TOKEN_IDLE_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Servers {
    pub tasks: LocalSet,
    /// The last time at which the process was found hanging.
    pub hung_at: Option<Instant>,
    options: Options,
    /// Created with the first connection.
    apis: OnceCell<Apis>,
}

struct Apis {
    etcd: Arc<Etcd>,
    http: Data<State>,
}

impl World {
    /// Sets the limits and timeouts of a running node's servers, before their first connection.
    pub(crate) fn configure_servers(&self, name: &str, options: Options) {
        self.with_running(name, |running| running.servers.options = options);
    }

    pub(crate) fn has_lease_reads(&self, name: &str) -> bool {
        self.with_running(name, |running| running.servers.options.lease_reads) == Some(true)
    }

    /// Opens a connection to the etcd API of a node, or returns `None` if the node is down. `from` is the client address that
    /// the node sees.
    pub(crate) fn connect_etcd(&self, name: &str, from: SocketAddr) -> Option<DuplexStream> {
        self.with_running(name, |running| {
            let (client, server) = duplex(PIPE_BYTES);
            let etcd = self.apis(name, running).etcd.clone();
            running.servers.tasks.spawn_local(etcd.serve_connection(server, from));
            client
        })
    }

    /// Runs a task in the HTTP server of a node, or returns `None` if the node is down.
    pub(crate) fn spawn_http<F: Future<Output = ()> + 'static>(
        &self,
        name: &str,
        serve: impl FnOnce(Data<State>) -> F,
    ) -> Option<JoinHandle<()>> {
        self.with_running(name, |running| {
            running.servers.tasks.spawn_local(serve(self.apis(name, running).http.clone()))
        })
    }

    /// Waits for a call that a node must end within `limit`. Otherwise records the call as overdue, unless the node's
    /// process was hanging meanwhile.
    pub(crate) async fn within_deadline<T>(
        &self,
        name: &str,
        path: &str,
        limit: Duration,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let (sent_at, start_count) = (Instant::now(), self.start_count(name));
        let result = timeout(limit, call).await.ok();
        let was_running = self.start_count(name) == start_count
            && self.with_running(name, |running| running.servers.hung_at < Some(sent_at))
                == Some(true);
        if result.is_none() && was_running {
            let message = format!("{name} did not end {path} within {limit:?}");
            self.overdue_calls.borrow_mut().push(message);
        }
        result
    }

    pub(crate) fn take_overdue_calls(&self) -> Vec<String> {
        self.overdue_calls.take()
    }

    fn apis<'a>(&self, name: &str, running: &'a RunningNode) -> &'a Apis {
        let Servers { options: server_options, apis, .. } = &running.servers;
        apis.get_or_init(|| {
            let (gateway, metrics) = (running.gateway.clone(), running.metrics.clone());
            let (slow_reads, random) = (running.slow_reads.clone(), self.random.clone());
            let read_delay = Some(Arc::new(move || slow_reads.next_delay(&*random)) as _);
            let server_options = Options { is_open: true, read_delay, ..server_options.clone() };
            let frontend = Arc::new(Frontend::new(gateway, metrics, server_options));
            let options = EtcdOptions {
                url: format!("http://{name}:2379"),
                max_connections: usize::MAX,
                peers_have_tls: false,
                election_timeout: options(name, &[]).timing.election_timeout_max,
                policy: Policy {
                    extends_tokens: true,
                    token_ttl: TOKEN_IDLE_TIME,
                    ..Policy::default()
                },
            };
            let etcd = Arc::new(Etcd::new(frontend.clone(), options, None));
            // The server's actor belongs to the node's process.
            let _process = running.servers.tasks.enter();
            Apis { etcd, http: Data::new(State::new(frontend, None)) }
        })
    }
}
