//! The protocol-independent layer of the client API, shared by `http` and `etcd`.
//!
//! Requests of both protocols count against the same limits, are authorized by the same rules and are logged in the
//! same format. Nothing here depends on how a request is encoded.
//!
//! | file | contents |
//! |---|---|
//! | `options` | limits, timeouts and names from the node's settings |
//! | `admission` | admission control: limits on requests and bytes in flight |
//! | `connections` | the limits on connections, and who gives way at them |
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

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::logs::RejectionLog;
use crate::metrics::{Metrics, TenantSeries};
pub use access_control::Permissions;
use access_control::extensions::ExtensionQueue;
#[doc(hidden)]
pub use access_control::file_users::FileUsers;
use access_control::passwords::Passwords;
#[doc(hidden)]
pub use access_control::passwords::{MIN_PASSWORD_CHARS, hash_password};
use access_control::rates::RateLimiter;
use access_control::token_use::TokenUses;
use access_control::tokens::SigningKeys;
use access_log::LineLimiter;
use admission::{Admission, ClientMemory};
use connections::DescriptorBudget;
use conure_node::actors::messages::drain::Drain;
use conure_node::actors::messages::{Gateway, Security};
use options::{Options, Users};
use reads::Reads;
use top::Sampler;
use trace::RequestIds;

/// The state shared by all requests to a node.
pub struct Frontend {
    pub(crate) gateway: Gateway,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) options: Options,
    pub(crate) admission: Admission,
    pub(crate) drain: Arc<Drain>,
    descriptors: DescriptorBudget,
    pub(crate) reads: Reads,
    pub(crate) request_ids: RequestIds,
    sampler: Arc<Sampler>,
    pub(crate) slow_log_limiter: LineLimiter,
    pub(crate) unauthenticated_log_limiter: LineLimiter,
    pub(crate) tls_rejection_log: RejectionLog,
    aborted_log_limiter: LineLimiter,
    pub(crate) security: Security,
    pub(crate) passwords: Passwords,
    signing_keys: SigningKeys,
    token_extensions: Arc<ExtensionQueue>,
    token_uses: Arc<TokenUses>,
    rate_limiter: Arc<RateLimiter>,
    /// Whether users and roles were confirmed to be current since startup ([`access_control::startup`]).
    has_caught_up: AtomicBool,
}

impl Frontend {
    pub fn new(gateway: Gateway, metrics: Arc<Metrics>, options: Options) -> Frontend {
        let (mut security, mut drain) = (gateway.security.clone(), gateway.drain.clone());
        let (mut clients, mut rate_limiter) = (ClientMemory::new(&gateway.memory), Arc::default());
        match &options.users {
            Users::OfStore => {}
            Users::OfFile(rules) => security.access = rules.clone(),
            // Both stores are served on the same connections.
            Users::OfCluster(cluster) => {
                (security, drain) = (cluster.security.clone(), cluster.drain.clone());
                (clients, rate_limiter) =
                    (cluster.admission.clients.clone(), cluster.rate_limiter.clone());
            }
        }
        let admission = Admission::new(&options, &gateway.memory, clients, metrics.clone());
        Frontend {
            passwords: Passwords::new(security.random.next_u128()),
            signing_keys: SigningKeys::default(),
            token_extensions: Arc::default(),
            token_uses: Arc::default(),
            rate_limiter,
            security,
            has_caught_up: AtomicBool::new(false),
            drain,
            descriptors: DescriptorBudget::new(options.max_descriptors, options.serves_both_apis),
            reads: Reads::new(&options, &gateway.memory, admission.long_scans.clone()),
            admission,
            request_ids: RequestIds::new(options.request_id_base),
            sampler: Arc::default(),
            slow_log_limiter: LineLimiter::default(),
            unauthenticated_log_limiter: LineLimiter::default(),
            tls_rejection_log: RejectionLog::default(),
            aborted_log_limiter: LineLimiter::default(),
            gateway,
            metrics,
            options,
        }
    }

    /// Returns the gateway of the cluster, if this front end serves an eventually consistent store alongside one.
    pub(crate) fn cluster(&self) -> Option<&Gateway> {
        match &self.options.users {
            Users::OfCluster(cluster) => Some(&cluster.gateway),
            Users::OfStore | Users::OfFile(_) => None,
        }
    }

    /// Returns the metrics that name users and prefixes.
    pub(crate) fn tenant_series(&self) -> TenantSeries {
        let access = self.security.access();
        self.metrics.users.retain(|name| access.users.contains_key(name));
        self.metrics.users.series_with(self.gateway.diagnostics.prefix_quotas())
    }

    /// Returns whether the rules in `security` are those of a users file, and not those of the store.
    pub(crate) fn has_users_file(&self) -> bool {
        matches!(self.options.users, Users::OfFile(_))
    }
}
