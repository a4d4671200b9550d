//! Query parameters and headers: their names, types and descriptions.
//!
//! Handlers parse a query with one of these lists, so the accepted parameters are exactly the documented ones.

mod headers;
mod kvs;

use serde_json::{Value, json};

pub(crate) use self::headers::*;
pub(crate) use self::kvs::{KVS_DELETE, KVS_GET, KVS_LEAVE, KVS_PUT};
use crate::api::top::Grouping;
use crate::types::MAX_KEY_BYTES;

/// A parameter of a query or a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Parameter {
    pub name: &'static str,
    pub kind: Kind,
    pub description: &'static str,
}

/// The type of a parameter's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A key, percent-encoded: any bytes, at least one.
    Key,
    /// A bound of a range, or another text: any bytes.
    Bytes,
    /// A boolean, true if given without a value.
    Flag,
    /// A positive integer.
    Count,
    /// A signed 64-bit integer.
    Integer,
    Revision,
    /// A duration with its unit.
    Duration,
    /// A lease ID.
    Lease,
    /// The consistency level of a read.
    Consistency,
    /// The property by which requests are ranked.
    Grouping,
}

impl Kind {
    pub(crate) fn schema(self) -> Value {
        match self {
            Kind::Key => json!({ "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES }),
            Kind::Bytes => json!({ "type": "string" }),
            Kind::Flag => json!({ "type": "string", "enum": ["true", "1", "false", "0"] }),
            Kind::Count => json!({ "type": "integer", "minimum": 1 }),
            Kind::Integer => json!({ "type": "integer", "format": "int64" }),
            Kind::Revision => json!({ "type": "integer", "minimum": 0 }),
            Kind::Duration => {
                json!({ "type": "string", "examples": ["500ms", "30s", "1h 30m"], "minLength": 2 })
            }
            Kind::Consistency => json!({ "type": "string", "enum": ["linearizable", "lease"] }),
            Kind::Grouping => json!({ "type": "string", "enum": Grouping::NAMES }),
            Kind::Lease => json!({ "type": "string", "pattern": "^[0-9A-Fa-f]{1,16}$" }),
        }
    }
}

const fn parameter(name: &'static str, kind: Kind, description: &'static str) -> Parameter {
    Parameter { name, kind, description }
}

pub(crate) const KEY: Parameter = parameter("key", Kind::Key, "The key, percent-encoded.");
pub(crate) const PREFIX: Parameter = parameter(
    "prefix",
    Kind::Bytes,
    "Selects the keys with this prefix. An empty prefix selects all keys.",
);
const KEY_TTL: Parameter = parameter(
    "ttl",
    Kind::Duration,
    "The TTL of the key, from 1ms to 100 years, or `keep` for its current expiry time or lease.",
);
pub(crate) const START: Parameter =
    parameter("start", Kind::Bytes, "The start of the range (inclusive).");
pub(crate) const END: Parameter =
    parameter("end", Kind::Bytes, "The end of the range (exclusive).");
pub(crate) const LIMIT: Parameter =
    parameter("limit", Kind::Count, "The maximum number of entries. Default: 100.");
pub(crate) const CURSOR: Parameter = parameter(
    "cursor",
    Kind::Bytes,
    "Requests the next page. Pass the `next` value of the previous page unchanged.",
);
pub(crate) const REVISION: Parameter =
    parameter("revision", Kind::Revision, "Reads the store as of this revision.");
const AT: Parameter = parameter(
    "at",
    Kind::Bytes,
    "Reads the store as of this time, instead of a revision: RFC 3339 with a zone, or an age such as `5m ago`.",
);
pub(crate) const CONSISTENCY: Parameter = parameter(
    "consistency",
    Kind::Consistency,
    "With `lease`, the leader serves the read without contacting a quorum while its read lease is valid. \
     Lease reads must be enabled on the node.",
);
pub(crate) const STALE: Parameter =
    parameter("stale", Kind::Flag, "Reads this node's local state without contacting the leader.");
pub(crate) const MAX_STALE: Parameter = parameter(
    "max_stale",
    Kind::Duration,
    "With `stale`, fails the read if the local state may be older than this.",
);
pub(crate) const REDIRECT: Parameter = parameter(
    "redirect",
    Kind::Flag,
    "Makes a follower respond with 307 and the leader's URL instead of forwarding the request.",
);

pub(crate) const KEY_IN_PATH: Parameter = parameter(
    "key",
    Kind::Key,
    "The key: any bytes, percent-encoded. It is the entire rest of the path, including slashes.",
);
pub(crate) const LEASE_IN_PATH: Parameter =
    parameter("lease", Kind::Lease, "The lease ID, as returned by the grant.");

/// The parameter that names a key if the path does not.
pub(crate) const ONE_KEY: &[Parameter] = &[KEY];

pub(crate) const READ_KEY: &[Parameter] = &[
    CONSISTENCY,
    STALE,
    MAX_STALE,
    REDIRECT,
    REVISION,
    AT,
    parameter(
        "revision_from",
        Kind::Bytes,
        "The node that reported `revision`, as in `X-Conure-Served-By`. A member that has not reached the revision then \
         responds with `too_stale`, and any other KVS node refuses it.",
    ),
    parameter("history", Kind::Flag, "Returns the versions of the key, newest first."),
    LIMIT,
];

pub(crate) const PUT_KEY: &[Parameter] = &[
    parameter("value", Kind::Bytes, "The value, if the request has no body."),
    KEY_TTL,
    parameter(
        "lease",
        Kind::Lease,
        "Attaches the key to this lease. Cannot be combined with `ttl`.",
    ),
    REDIRECT,
];

pub(crate) const MODIFY_KEY: &[Parameter] = &[
    parameter("add", Kind::Integer, "Adds this number to the value. A missing key counts as 0."),
    parameter("min", Kind::Integer, "With `add`, refuses a lower sum."),
    parameter("max", Kind::Integer, "With `add`, refuses a higher sum."),
    parameter("ttl", Kind::Duration, "Sets a new TTL. With `add`, only if that creates the key."),
    parameter("copy_to", Kind::Key, "Copies the value and its expiry time or lease to this key."),
    parameter("rename_to", Kind::Key, "Works like `copy_to`, and deletes the original."),
    parameter("overwrite", Kind::Flag, "Lets a copy or rename replace an existing key."),
    REDIRECT,
];

pub(crate) const DELETE_KEY: &[Parameter] = &[REDIRECT];

/// The parameters that make a request a range request, unless it also has `key`.
pub(crate) const RANGE: &[Parameter] = &[
    PREFIX,
    START,
    END,
    CURSOR,
    LIMIT,
    parameter("reverse", Kind::Flag, "Returns keys in descending order."),
    parameter("keys_only", Kind::Flag, "Omits the values."),
    parameter(
        "contains",
        Kind::Bytes,
        "Returns only keys that contain this text. A page can be empty although `next` is set.",
    ),
    parameter("count_only", Kind::Flag, "Returns only the number of keys, in `count`."),
    parameter(
        "usage",
        Kind::Flag,
        "Returns the number of keys and their size, and with `delimiter` those of each common prefix.",
    ),
    parameter(
        "delimiter",
        Kind::Bytes,
        "Groups keys that are equal up to the first delimiter after the prefix into one common prefix.",
    ),
];

/// The revision and consistency options of a range read.
pub(crate) const READ_RANGE: &[Parameter] =
    &[REVISION, AT, CONSISTENCY, STALE, MAX_STALE, REDIRECT];

pub(crate) const DELETE_RANGE: &[Parameter] = &[
    PREFIX,
    START,
    END,
    parameter(
        "limit",
        Kind::Count,
        "Deletes only this many keys from the start of the range. `more` reports whether any remain.",
    ),
    REDIRECT,
];

pub(crate) const TXN: &[Parameter] = &[REDIRECT];

pub(crate) const WATCH: &[Parameter] = &[
    KEY,
    PREFIX,
    START,
    END,
    parameter("from_revision", Kind::Count, "Starts the watch at this revision."),
    parameter("prev", Kind::Flag, "Includes the previous record in each event."),
    parameter(
        "initial",
        Kind::Flag,
        "Sends the current keys and a `synced` event first. A `reset` event precedes a reload.",
    ),
];

pub(crate) const GRANT: &[Parameter] = &[
    parameter(
        "ttl",
        Kind::Duration,
        "The time after which the lease expires without a keepalive, from 1s to 100 years.",
    ),
    REDIRECT,
];

pub(crate) const CHANGE_LEASE: &[Parameter] = &[REDIRECT];

pub(crate) const READ_LEASES: &[Parameter] =
    &[LIMIT, CURSOR, CONSISTENCY, STALE, MAX_STALE, REDIRECT];

pub(crate) const BACKUP: &[Parameter] = &[
    CONSISTENCY,
    STALE,
    MAX_STALE,
    REDIRECT,
    parameter("plain", Kind::Flag, "Sends an unencrypted backup even if the node has a key."),
];

pub(crate) const PAST_KEYS: &[Parameter] = &[
    PREFIX,
    parameter("key", Kind::Key, "Selects only this key, instead of a prefix."),
    parameter(
        "revision",
        Kind::Revision,
        "The revision of the state. Either this or `at` is required.",
    ),
    AT,
];

pub(crate) const READ_QUOTAS: &[Parameter] = &[CONSISTENCY, STALE, MAX_STALE, REDIRECT];

pub(crate) const QUOTA_PREFIX: &[Parameter] = &[parameter(
    "prefix",
    Kind::Bytes,
    "The prefix, which is required. An empty one covers all keys.",
)];

pub(crate) const QUOTA_LIMITS: &[Parameter] = &[
    parameter("max_bytes", Kind::Count, "The limit on the length of the keys and their values."),
    parameter("max_keys", Kind::Count, "The limit on the number of keys."),
];

pub(crate) const NODE: &[Parameter] = &[parameter(
    "node",
    Kind::Bytes,
    "The member that the request is about. This node relays it over the peer connection. Default: this node.",
)];

pub(crate) const PERMISSIONS: &[Parameter] =
    &[parameter("user", Kind::Bytes, "Another user, if the caller is an admin.")];

pub(crate) const CLUSTER_HEALTH: &[Parameter] = &[parameter(
    "restart",
    Kind::Flag,
    "Adds the costly checks of whether each member could start again, such as its key command.",
)];

pub(crate) const CLUSTER_TOP: &[Parameter] = &[
    parameter("by", Kind::Grouping, "What to rank. The default is `user`."),
    parameter(
        "duration",
        Kind::Duration,
        "The length of the sample, from 100ms to 60s. The default is 1s.",
    ),
];

pub(crate) const READYZ: &[Parameter] =
    &[parameter("verbose", Kind::Flag, "Returns details as JSON.")];
