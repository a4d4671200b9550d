//! The sections `limits` and `timeouts`, which the client APIs take whole.

use std::time::Duration;

use crate::types::DEFAULT_MAX_VALUE_BYTES;

/// Limits on request size and concurrency for one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    pub max_value_bytes: usize,
    /// Writes beyond this wait, or are refused with 429.
    pub max_inflight_writes: usize,
    /// Reads beyond this are refused with 429.
    pub max_inflight_reads: usize,
    pub max_connections: usize,
    /// The maximum size of a request line plus headers.
    pub max_header_bytes: usize,
    /// The maximum number of items in one page of a scan.
    pub max_scan_results: usize,
    /// The maximum number of scans that keep their revision pinned for the next page.
    pub max_pinned_scans: usize,
    /// The maximum number of comparisons in a transaction, and of operations in each of its branches.
    pub max_txn_ops: usize,
    /// The maximum size of a transaction's body.
    pub max_txn_bytes: usize,
    /// Watches beyond this are refused with 429.
    pub max_watchers: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The time after which a write that has no outcome yet fails with 504.
    pub write: Duration,
    /// The time that a client may take to send a request; after it, the request fails with 408.
    pub request: Duration,
    /// The time that a node waits for in-flight requests at shutdown.
    pub shutdown: Duration,
    /// The time that a node behind a load balancer waits for its clients to leave, before it stops or is removed.
    pub drain: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_value_bytes: DEFAULT_MAX_VALUE_BYTES,
            max_inflight_writes: 1_024,
            max_inflight_reads: 4_096,
            max_connections: 10_000,
            max_header_bytes: 32 * 1024,
            max_scan_results: 10_000,
            max_pinned_scans: 64,
            max_txn_ops: 128,
            max_txn_bytes: 4 << 20,
            max_watchers: 65_536,
        }
    }
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            write: Duration::from_secs(5),
            request: Duration::from_secs(30),
            shutdown: Duration::from_secs(10),
            // Docker expects a container to stop within 10 s.
            drain: Duration::from_secs(8),
        }
    }
}
