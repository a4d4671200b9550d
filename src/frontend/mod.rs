//! The protocol-independent layer of the client API, shared by `http` and `etcd`.
//!
//! Requests of both protocols count against the same limits, are authorized by the same rules and are logged in the
//! same format. Nothing here depends on how a request is encoded.
//!
//! | file | contents |
//! |---|---|
//! | `options` | limits, timeouts and names from the node's settings |
//! | `admission` | admission control: limits on requests and bytes in flight |
//! | `connections` | the limits on connections, and their shared budget of file descriptors |
//! | `responses` | the memory budget for responses that wait instead of being refused |
//! | `json_shape` | measuring JSON before it is parsed |
//! | `access_control` | all authentication and authorization |
//! | `protected_mode` | the refusal of other machines by a store without credentials |
//! | `eventual` | what a node of an eventually consistent store can serve |
//! | `origin`, `host` | protection against cross-site requests and DNS rebinding |
//! | `request_key`, `write_summary` | the key of a request, and the action and the keys of a write, for the logs and `top` |
//! | `node` | calls to the node's actors, with timeouts |
//! | `reads` | reads of a view that do not block a worker |
//! | `trace`, `access_log` | request ids; the access, slow-request and audit logs |
//! | `top` | samples of who causes the load |
//! | `tls` | TLS for client connections, and client certificates |
//! | `refusal` | the protocol-independent error type |

pub(crate) mod access_control;
pub(crate) mod access_log;
pub(crate) mod admission;
pub(crate) mod connections;
pub(crate) mod eventual;
pub(crate) mod host;
pub(crate) mod json_shape;
pub(crate) mod node;
pub mod options;
pub(crate) mod origin;
pub mod protected_mode;
pub(crate) mod reads;
pub(crate) mod refusal;
pub(crate) mod request_key;
pub(crate) mod responses;
pub(crate) mod stall_timeout;
pub mod tls;
pub(crate) mod top;
pub(crate) mod trace;
mod write_summary;

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use crate::actors::messages::drain::Drain;
use crate::actors::messages::relay::Relay;
use crate::actors::messages::{Gateway, Security, WriteQueue};
use crate::logs::RejectionLog;
use crate::metrics::Metrics;
use crate::types::{TokenHash, hash_of};
pub use access_control::Permissions;
use access_control::extensions::ExtensionQueue;
#[doc(hidden)]
pub use access_control::file_users::FileUsers;
use access_control::passwords::Passwords;
#[doc(hidden)]
pub use access_control::passwords::{MIN_PASSWORD_CHARS, hash_password};
use access_control::rates::RateLimiter;
use access_control::tokens::SigningKeys;
use access_log::LineLimiter;
use admission::Admission;
use connections::DescriptorBudget;
use options::Options;
use reads::{ReadDelay, Reads};
use tokio::sync::watch;
use top::Sampler;
use trace::RequestIds;

/// The state shared by all requests to a node.
pub struct Frontend {
    pub(crate) gateway: Gateway,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) options: Options,
    pub(crate) admission: Admission,
    write_queue: Arc<WriteQueue>,
    pub(crate) drain: Arc<Drain>,
    /// The hash of the current admin token. `options` has only the first.
    admin_token: watch::Sender<Option<TokenHash>>,
    bare_addrs: Vec<SocketAddr>,
    descriptors: DescriptorBudget,
    pub(crate) reads: Reads,
    pub(crate) request_ids: RequestIds,
    sampler: Arc<Sampler>,
    /// The way to the other members. The HTTP layer sets it, because it answers their requests.
    pub(crate) relay: OnceLock<Relay>,
    pub(crate) slow_log_limiter: LineLimiter,
    pub(crate) unauthenticated_log_limiter: LineLimiter,
    pub(crate) tls_rejection_log: RejectionLog,
    pub(crate) security: Security,
    pub(crate) passwords: Passwords,
    signing_keys: SigningKeys,
    token_extensions: Arc<ExtensionQueue>,
    rate_limiter: Arc<RateLimiter>,
    /// The gateway of the cluster, if this front end serves an eventually consistent store that runs alongside one and
    /// has no users of its own.
    pub(crate) cluster: Option<Gateway>,
    /// Whether the rules in `security` are those of a users file, and not those of the store.
    pub(crate) has_users_file: bool,
    /// Whether users and roles were confirmed to be current since startup ([`access_control::startup`]).
    has_caught_up: AtomicBool,
}

impl Frontend {
    pub fn new(gateway: Gateway, metrics: Arc<Metrics>, options: Options) -> Frontend {
        let security = gateway.security.clone();
        let admission = Admission::new(&options, metrics.clone());
        Frontend {
            passwords: Passwords::new(security.random.next_u128()),
            signing_keys: SigningKeys::default(),
            token_extensions: Arc::default(),
            rate_limiter: Arc::default(),
            security,
            cluster: None,
            has_users_file: false,
            has_caught_up: AtomicBool::new(false),
            write_queue: gateway.write_queue(),
            drain: gateway.drain(),
            admin_token: watch::Sender::new(options.admin_token),
            bare_addrs: Vec::new(),
            descriptors: DescriptorBudget::new(usize::MAX, false),
            reads: Reads::for_frontend(&options, &admission, None),
            admission,
            request_ids: RequestIds::new(options.request_id_base),
            sampler: Arc::default(),
            relay: OnceLock::new(),
            slow_log_limiter: LineLimiter::default(),
            unauthenticated_log_limiter: LineLimiter::default(),
            tls_rejection_log: RejectionLog::default(),
            gateway,
            metrics,
            options,
        }
    }

    /// Makes this the front end of an eventually consistent store that runs alongside a cluster, and shares the users
    /// and rate limits of the cluster's front end.
    pub fn sharing_users_with(mut self, cluster: &Frontend) -> Frontend {
        // Both stores are served on the same connections.
        self.admission.clients = cluster.admission.clients.clone();
        (self.drain, self.admin_token) = (cluster.drain.clone(), cluster.admin_token.clone());
        let (security, rates) = (cluster.security.clone(), cluster.rate_limiter.clone());
        Frontend { security, rate_limiter: rates, cluster: Some(cluster.gateway.clone()), ..self }
    }

    /// Replaces the admin token of a node that has one, and ends the streams of the old one. Returns whether it has changed.
    #[doc(hidden)]
    pub fn replace_admin_token(&self, hash: TokenHash) -> bool {
        let replace = |old: &mut TokenHash| std::mem::replace(old, hash) != hash;
        self.admin_token.send_if_modified(|token| token.as_mut().is_some_and(replace))
    }

    /// Makes the node's health ask for a restart, because the files of these settings have changed.
    #[doc(hidden)]
    pub fn report_changed_files(&self, settings: &[&'static str]) {
        self.gateway.diagnostics().inspect(|node| node.set_changed_files(settings));
    }

    fn is_admin_token(&self, token: &str) -> bool {
        *self.admin_token.borrow() == Some(hash_of(token))
    }

    /// Serves the bare-key API on these addresses too, which belong to the same host name as `Options::bare_addr`.
    #[doc(hidden)]
    pub fn with_bare_addrs(self, addresses: Vec<SocketAddr>) -> Frontend {
        Frontend { bare_addrs: addresses, ..self }
    }

    pub(crate) fn serves_bare_api_on(&self, address: SocketAddr) -> bool {
        self.options.bare_addr == Some(address) || self.bare_addrs.contains(&address)
    }

    /// Limits the client connections of all servers together to `descriptors`.
    #[doc(hidden)]
    pub fn with_descriptor_budget(self, descriptors: usize, serves_both_apis: bool) -> Frontend {
        Frontend { descriptors: DescriptorBudget::new(descriptors, serves_both_apis), ..self }
    }

    /// Makes reads wait for a simulated disk instead of a thread.
    #[doc(hidden)]
    pub fn with_simulated_reads(self, delay: ReadDelay) -> Frontend {
        Frontend { reads: Reads::for_frontend(&self.options, &self.admission, Some(delay)), ..self }
    }
}
