//! What every protocol for clients needs, whichever library serves it: `http` and `etcd` stand on it.
//!
//! A request of either counts against the same bounds, is judged by the same rules, and is logged in the same lines. Nothing
//! here knows how a request is spelt.
//!
//! | file | what it tells |
//! |---|---|
//! | `options` | limits, times and names, as the node's settings have them |
//! | `admission` | bounds: requests and bytes in flight |
//! | `gate` | who asks, and what they may: the one place where that is decided |
//! | `origin`, `host` | what web pages of other sites may ask, and under which names anybody |
//! | `node` | questions to the node, and what it means when there is no answer |
//! | `trace`, `access` | the ids of requests; what is logged of them |
//! | `tls` | encrypted connections, and the certificates that clients show |
//! | `refusal` | why a request is not answered as it was meant |

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod gate;
pub(crate) mod host;
pub(crate) mod node;
pub mod options;
pub(crate) mod origin;
pub(crate) mod refusal;
pub mod tls;
pub(crate) mod trace;

use std::sync::Arc;

use crate::actors::messages::{Gateway, Security};
use crate::metrics::Metrics;
use access::Lines;
use admission::Admission;
pub use gate::May;
use gate::passwords::Passwords;
use gate::rates::Rates;
use options::Options;
use trace::Ids;

/// What all requests to a node share.
pub struct Frontend {
    pub(crate) gateway: Gateway,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) options: Options,
    pub(crate) admission: Admission,
    pub(crate) ids: Ids,
    pub(crate) slow_lines: Lines,
    pub(crate) stranger_lines: Lines,
    pub(crate) security: Security,
    pub(crate) passwords: Passwords,
    rates: Arc<Rates>,
    /// Whether this is the store beside the cluster's, whose users count here.
    is_guest: bool,
}

impl Frontend {
    pub fn new(gateway: Gateway, metrics: Arc<Metrics>, options: Options) -> Frontend {
        let security = gateway.security.clone();
        Frontend {
            passwords: Passwords::new(security.random.next_u128()),
            rates: Arc::default(),
            security,
            is_guest: false,
            admission: Admission::new(&options, metrics.clone()),
            ids: Ids::new(options.request_id_base),
            slow_lines: Lines::default(),
            stranger_lines: Lines::default(),
            gateway,
            metrics,
            options,
        }
    }

    /// The same for a store beside that of `host`, by whose users it is used.
    pub fn guest_of(self, host: &Frontend) -> Frontend {
        let (security, rates) = (host.security.clone(), host.rates.clone());
        Frontend { security, rates, is_guest: true, ..self }
    }
}
