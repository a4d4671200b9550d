//! The HTTP API (layer 3). It translates requests into actor messages, and results and errors into responses.
//!
//! This layer depends on the shared base modules (layer 0) and [`conure_node::actors::messages`], never on storage or the
//! Raft library: it reaches the node only through a [`Gateway`](conure_node::actors::messages::Gateway). The binary binds the sockets and passes them to
//! [`server`]. The node's HTTP actor keeps the handle that stops the server.
//!
//! In reading order:
//!
//! | module | contents |
//! |---|---|
//! | `contract` | the API as data: routes, parameters and responses; `/openapi.json` |
//! | `listener` | sockets, workers and the connection limit |
//! | `route` | routing, and the processing common to all requests |
//! | `protocol` | request targets, headers, bodies with bounded memory, responses and CORS |
//! | `node`, `replay` | reads and writes through the gateway; repeated writes with an `Idempotency-Key` |
//! | `kv` | single-key requests, and the history of a key |
//! | `scan` | range requests: pagination, cursors, pinned views and NDJSON streams |
//! | `txn`, `leases`, `watch` | transactions; leases; watches as server-sent events |
//! | `admin` | cluster, users, health, backup, compaction and the log filter |
//! | `metastore` | the metaStore API, on a listener where every path is a key |
//! | `kvs` | the KVS API, which takes precedence on an eventually consistent store |
//! | `console` | the files of the web console |
//! | `error` | problem documents |
//! | `wrong_port` | a log line for gRPC clients that connect here |
//!
//! Authentication, authorization, admission control, request IDs and the access log are shared by all protocols, and
//! live in [`crate::frontend`].
//!
//! As an example, for a PUT `route::serve` starts the request's metrics and dispatches to `kv::put`. That handler
//! decodes the key, reads the body within its size limit and the byte budget (the node's memory limit for all bodies),
//! acquires a write permit and sends the write to the node. The outcome or error becomes the response. The only state
//! that this module keeps between requests is the pinned views of scans, the pending joins of the metaStore API and the
//! readiness monitor of watches.
//!
//! Below this module is actix-http 3, which the comments call the *protocol layer*. It has limits of its own. It
//! responds with 400 to a request header that it cannot parse or a target over 64 KiB, with 431 to more than 96 fields
//! or 128 KiB of headers, and with 408 if the first request header takes longer than `timeouts.request`. These
//! responses have no body and do not name the serving node. It queues up to 16 pipelined requests per connection. Two
//! limitations remain: a slow request header on a connection that has already served a request has no timeout
//! (`max_connections` bounds such connections), and HTTP/2 is not offered.

mod admin;
mod console;
mod contract;
mod error;
mod kv;
mod kvs;
mod leases;
mod listener;
mod manual;
mod metastore;
mod node;
mod protocol;
mod replay;
mod route;
mod scan;
mod txn;
mod watch;
mod wrong_port;

use std::sync::Arc;

use actix_web::http::header::HeaderValue;
use actix_web::{HttpRequest, web};
use bytes::Bytes;

use super::frontend::access_control::ClientCertificate;
use crate::frontend::{Frontend, access_control, access_log, admission, host, options, trace};
use metastore::PendingJoins;
use scan::pins::Pins;

#[doc(hidden)]
pub use listener::CONNECTIONS_PER_SLOT;
pub use listener::{Socket, server};
pub use options::{FollowerMode, Options as HttpOptions};

/// The state shared by all requests and workers of a server.
#[derive(derive_more::Deref)]
pub struct State {
    #[deref(forward)]
    frontend: Arc<Frontend>,
    pinned_views: Pins,
    pending_joins: PendingJoins,
    outages: watch::Outages,
    served_by: HeaderValue,
    /// The state of the eventually consistent store that runs alongside the cluster, served under `/eventual`.
    eventual: Option<Box<State>>,
}

impl State {
    /// Creates a state that shares `frontend`, and so its limits, with other protocols. `eventual` is the front end of an
    /// eventually consistent store that is served under `/eventual`.
    ///
    /// # Panics
    ///
    /// Panics outside of an actix system, where it starts the actor that answers the `?node=` requests of other members.
    pub fn new(frontend: Arc<Frontend>, eventual: Option<Arc<Frontend>>) -> State {
        admin::relay::start_handler(&frontend);
        let Frontend { options, metrics, .. } = &*frontend;
        State {
            pinned_views: Pins::new(options.limits.max_pinned_scans, metrics.clone()),
            pending_joins: PendingJoins::default(),
            outages: watch::Outages::default(),
            served_by: node_name_header(&options.node_name),
            eventual: eventual.map(|frontend| Box::new(State::new(frontend, None))),
            frontend,
        }
    }

    /// Returns the store that serves `path`, and the path relative to that store.
    fn store_for_path<'a>(&'a self, path: &'a str) -> (&'a State, &'a str) {
        let subpath = path.strip_prefix("/eventual").filter(|subpath| subpath.starts_with('/'));
        match (&self.eventual, subpath) {
            (Some(eventual), Some(subpath)) => (eventual, subpath),
            _ => (self, path),
        }
    }

    /// Returns whether a request that needs the leader is forwarded to it, as opposed to redirected. `redirect` is the
    /// value of the query parameter `redirect`.
    fn should_forward(&self, redirect: bool) -> bool {
        self.options.follower_mode == FollowerMode::Forward && !redirect
    }
}

/// Converts a node name to a header value, replacing characters that a header cannot hold with `?`.
fn node_name_header(name: &str) -> HeaderValue {
    let visible: String =
        name.chars().map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' }).collect();
    HeaderValue::from_str(&visible).unwrap_or(HeaderValue::from_static("?"))
}

/// Returns the OpenAPI 3.1 document that `GET /openapi.json` serves.
pub fn openapi() -> Bytes {
    contract::openapi::DOCUMENT.clone()
}

/// Configures an application to serve the whole API. [`server`] does this on every worker; tests may use it without
/// sockets.
pub fn configure(state: web::Data<State>) -> impl Fn(&mut web::ServiceConfig) {
    move |config| {
        config.app_data(state.clone()).default_service(web::to(route::serve));
    }
}

/// Returns the client certificate of a request's connection.
fn client_certificate(request: &HttpRequest) -> Option<Arc<ClientCertificate>> {
    request.conn_data::<Arc<ClientCertificate>>().cloned()
}
