//! The behaviour that etcd's flags control, for `conure-db etcd`. The defaults are those of an ordinary node.

use std::time::Duration;

use super::kv::convert::MAX_ITEMS;
use crate::frontend::access_control::tokens;

/// The options of a server.
#[derive(Debug, Clone)]
pub struct Policy {
    /// The maximum number of items in each list of a transaction.
    pub max_txn_ops: usize,
    /// The maximum size of the keys and values of a write.
    pub max_write_bytes: usize,
    /// The interval of progress notifications on an idle watch. The default is the one that Kubernetes' installers set.
    pub progress_interval: Duration,
    pub token_ttl: Duration,
    /// Whether `token_ttl`, in whole seconds, counts from the last use of a token instead of from the login.
    pub extends_tokens: bool,
    /// Whether `/metrics` needs no login.
    pub has_open_metrics: bool,
    pub has_json_gateway: bool,
    /// Whether the common name of a client certificate authenticates a user.
    pub certificates_name_users: bool,
    /// Whether etcd's checks apply where they differ from those of an ordinary node (docs/ETCD.md).
    pub is_etcd_mode: bool,
    /// This member's name in the member list, if not that of its node.
    pub member_name: Option<String>,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            max_txn_ops: MAX_ITEMS,
            max_write_bytes: usize::MAX,
            progress_interval: Duration::from_secs(5),
            token_ttl: tokens::DEFAULT_TTL,
            extends_tokens: false,
            has_open_metrics: false,
            has_json_gateway: true,
            certificates_name_users: true,
            is_etcd_mode: false,
            member_name: None,
        }
    }
}

/// The options of one listening socket.
#[derive(Debug, Clone, Copy, Default)]
pub struct PortPolicy {
    /// Whether the port speaks TLS. If `None`, a server with a certificate accepts both, but plaintext only from this machine.
    pub is_tls: Option<bool>,
    /// Whether a port that accepts both also serves plaintext to other hosts.
    pub allows_remote_plaintext: bool,
    /// Whether other machines are served although the store has no credentials.
    pub is_open: bool,
    /// Whether the port serves only metrics, probes and the version.
    pub is_for_monitoring: bool,
}
