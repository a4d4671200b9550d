//! Floor 3: etcd's API, version 3, by gRPC and as JSON. Turns calls into messages, and answers and errors into replies.
//!
//! It stands beside `http`, on [`crate::frontend`], and knows the node by its messages alone. docs/ETCD.md says what is served.
//!
//! In the order to read:
//!
//! | file | what it tells |
//! |---|---|
//! | `proto`, `json` | the messages, as they are on the wire, and as JSON |
//! | `endpoint`, `route` | which call is answered by what, and what all of them share |
//! | `call` | a call under way: its time, its share of the budgets, its questions to the node |
//! | `unary`, `stream` | calls of one message each way; calls that are conversations |
//! | `gateway` | the same calls as JSON over HTTP |
//! | `kv`, `walk` | ranges, puts and deletes; how a range is walked |
//! | `pages` | lists that come in pages: how many keys are left behind each |
//! | `range_stream` | a range whose answer comes in parts |
//! | `txn`, `part` | transactions, and whatever reads what it writes; how the log carries what is asked |
//! | `compact`, `hash` | the end of the past; whether nodes have the same |
//! | `watch` | watches |
//! | `lease` | leases |
//! | `turns`, `queue` | locks and elections; the queue at a name, by which both go |
//! | `auth`, `accounts` | signing in; users and roles |
//! | `members`, `changes` | the cluster, its health and its alarms; who belongs to it, and who leads |
//! | `snapshot` | all of the store, as the file that an etcd of it would have |
//! | `defragment` | what is a compaction everywhere else |
//! | `plain`, `probes` | what is asked by HTTP and is no call; whether a node lives and is ready |
//! | `error` | what clients compare byte for byte |
//! | `body`, `requests`, `server` | the bytes of bodies; the requests of a connection; the listener and its connections |
//! | `workers` | the threads that serve connections |
//! | `gathered`, `authority` | writes that leave together; what older clients call a server |

mod accounts;
mod auth;
mod authority;
mod body;
mod call;
mod changes;
mod compact;
mod defragment;
mod endpoint;
mod error;
mod gateway;
pub mod gathered;
mod hash;
mod json;
mod kv;
mod lease;
mod members;
mod pages;
mod part;
mod plain;
mod probes;
pub mod proto;
mod queue;
mod range_stream;
mod requests;
mod route;
mod server;
mod snapshot;
mod stream;
mod turns;
mod txn;
mod unary;
mod walk;
mod watch;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{self, Semaphore};
use tokio_rustls::TlsAcceptor;

use crate::frontend::Frontend;
use crate::frontend::tls::{ClientTls, JudgeClient};
use pages::Pages;

pub use server::Server;

/// Calls at the same time, those that wait for their turn among them. Clients open a thousand at once and expect that they are
/// queued; etcd refuses beyond 5,000.
const MAX_CALLS: usize = 8_192;

/// What this API lets its owner decide, beside what it shares with others.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// Where clients are told to reach this node.
    pub url: String,
    pub max_connections: usize,
    /// Whether nodes speak TLS with each other.
    pub peers_have_tls: bool,
    /// After how long a follower misses its leader at the latest.
    pub election_timeout: Duration,
}

/// What all calls to a server share.
pub struct Etcd {
    frontend: Arc<Frontend>,
    options: EtcdOptions,
    places: Semaphore,
    pages: Pages,
    /// Whether the server ends.
    closing: sync::watch::Sender<bool>,
    /// Whether there has been no leader for longer than it takes to elect one.
    is_leaderless: sync::watch::Sender<bool>,
    tls: Option<(TlsAcceptor, Arc<JudgeClient>)>,
}

impl Etcd {
    /// With TLS, what comes from other machines has to be encrypted.
    pub fn new(frontend: Arc<Frontend>, options: EtcdOptions, tls: Option<ClientTls>) -> Etcd {
        let tls = tls.map(|ClientTls { mut config, judge }| {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            (TlsAcceptor::from(Arc::new(config)), judge)
        });
        let [closing, is_leaderless] = [(); 2].map(|()| sync::watch::Sender::new(false));
        let (places, pages) = (Semaphore::new(MAX_CALLS), Pages::default());
        Etcd { frontend, options, places, pages, closing, is_leaderless, tls }
    }
}
