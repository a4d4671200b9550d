//! Headers: their names, formats and descriptions.

use serde_json::{Value, json};

/// A request or response header.
#[derive(Debug)]
pub(crate) struct Header {
    pub name: &'static str,
    pub description: &'static str,
    /// Whether the response always has this header.
    pub is_required: bool,
    pub format: HeaderFormat,
}

/// The format of a header's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderFormat {
    Text,
    /// Text that matches this regular expression.
    Pattern(&'static str),
    Number,
}

impl HeaderFormat {
    pub(crate) fn schema(self) -> Value {
        match self {
            HeaderFormat::Text => json!({ "type": "string" }),
            HeaderFormat::Pattern(pattern) => json!({ "type": "string", "pattern": pattern }),
            HeaderFormat::Number => json!({ "type": "integer", "minimum": 0 }),
        }
    }
}

const fn header(name: &'static str, format: HeaderFormat, description: &'static str) -> Header {
    Header { name, description, is_required: false, format }
}

const fn required_header(
    name: &'static str,
    format: HeaderFormat,
    description: &'static str,
) -> Header {
    Header { name, description, is_required: true, format }
}

pub(crate) const IF_MATCH: Header = header(
    "If-Match",
    HeaderFormat::Pattern(r#"^(\*|"[0-9]+(-json)?")$"#),
    "Proceeds only if the key was last modified at this revision or, with `*`, if the key exists.",
);
pub(crate) const IF_NONE_MATCH_WRITE: Header = header(
    "If-None-Match",
    HeaderFormat::Pattern(r"^\*$"),
    "With `*`, proceeds only if the key does not exist.",
);
pub(crate) const IF_NONE_MATCH_READ: Header = header(
    "If-None-Match",
    HeaderFormat::Text,
    "Returns 304 if one of these entity tags matches the response.",
);
pub(crate) const IDEMPOTENCY_KEY: Header = header(
    "Idempotency-Key",
    HeaderFormat::Pattern("^[ -~]+$"),
    "A unique text such as a UUID, or `<client>:<sequence>`. A write that is retried with the same key is applied only once.",
);
pub(crate) const PREFER_WAIT: Header = header(
    "Prefer",
    HeaderFormat::Text,
    "`wait=SECONDS` is the time for which the client waits. The member may spend half of it on its drain, instead of 5 s.",
);
pub(crate) const LAST_PAGE: Header = header(
    "X-Conure-Last-Page",
    HeaderFormat::Pattern("^(true|false)$"),
    "With `true`, a page that has `limit` entries pins no revision, because the client will not ask for the next one.",
);
pub(crate) const LAST_EVENT_ID: Header = header(
    "Last-Event-ID",
    HeaderFormat::Pattern(r"^([0-9a-f]+\.)?[0-9]*$"),
    "Resumes the watch after this event. Takes precedence over `from_revision`.",
);

pub(crate) const ETAG: Header = header(
    "ETag",
    HeaderFormat::Pattern(r#"^"[0-9]+(-json)?"$"#),
    "The revision at which the key was last modified, with the suffix `-json` for the JSON representation.",
);
pub(crate) const STORE_REVISION: Header = required_header(
    "X-Conure-Revision",
    HeaderFormat::Number,
    "The store revision at which the request was served.",
);
/// [`STORE_REVISION`] for responses in which it is optional.
pub(crate) const OPTIONAL_STORE_REVISION: Header = Header { is_required: false, ..STORE_REVISION };
pub(crate) const STALE_MS: Header = header(
    "X-Conure-Stale-Ms",
    HeaderFormat::Number,
    "For a stale read, the maximum age of the state in milliseconds.",
);
pub(crate) const TTL: Header =
    header("X-Conure-Ttl", HeaderFormat::Pattern("^[0-9]+ms$"), "The remaining TTL of the key.");
pub(crate) const LEASE: Header = header(
    "X-Conure-Lease",
    HeaderFormat::Pattern("^[0-9a-f]{16}$"),
    "The lease to which the key is attached.",
);
pub(crate) const APPLIED_INDEX: Header = required_header(
    "X-Conure-Applied-Index",
    HeaderFormat::Number,
    "The index of the last log entry that the backup includes.",
);
pub(crate) const CLUSTER_ID: Header = required_header(
    "X-Conure-Cluster-Id",
    HeaderFormat::Pattern("^[0-9a-f]{32}$"),
    "The ID of the cluster from which the backup was taken.",
);
pub(crate) const WATCHED_CLUSTER_ID: Header = header(
    CLUSTER_ID.name,
    CLUSTER_ID.format,
    "The cluster that the positions of a watch belong to. Send it back with `Last-Event-ID`.",
);
pub(crate) const CONTENT_DISPOSITION: Header =
    required_header("Content-Disposition", HeaderFormat::Text, "A suggested file name.");
pub(crate) const DELETED: Header =
    required_header("X-Conure-Deleted", HeaderFormat::Number, "The number of deleted keys.");
pub(crate) const VARY: Header =
    header("Vary", HeaderFormat::Text, "The request headers that select the representation.");
pub(crate) const UNBUFFERED: Header = header(
    "X-Accel-Buffering",
    HeaderFormat::Text,
    "Disables buffering in proxies, so that events are delivered immediately.",
);

/// The headers of every response.
pub(crate) const COMMON_HEADERS: &[Header] = &[
    required_header("X-Conure-Served-By", HeaderFormat::Text, "The node that served the request."),
    required_header(
        "Cache-Control",
        HeaderFormat::Text,
        "`private, no-cache`: caches must revalidate every time.",
    ),
    required_header(
        "Content-Security-Policy",
        HeaderFormat::Text,
        "Prevents a browser from executing a value as active content.",
    ),
    required_header(
        "Cross-Origin-Resource-Policy",
        HeaderFormat::Text,
        "Prevents other sites from embedding the response.",
    ),
    required_header(
        "X-Content-Type-Options",
        HeaderFormat::Text,
        "`nosniff`: disables MIME type sniffing.",
    ),
    required_header(
        "X-Request-Id",
        HeaderFormat::Text,
        "The request ID: the one that the client sent, or a generated one.",
    ),
];

/// A header that every request may have.
pub(crate) const REQUEST_ID: Header = header(
    "X-Request-Id",
    HeaderFormat::Text,
    "A request ID for the logs: 1 to 128 letters, digits and `-_.:/+=@~`. An invalid ID is replaced.",
);

pub(crate) const LOCATION: Header =
    required_header("Location", HeaderFormat::Text, "The URL of the same request on the leader.");
pub(crate) const RETRY_AFTER: Header = required_header(
    "Retry-After",
    HeaderFormat::Number,
    "The number of seconds to wait before retrying.",
);
pub(crate) const WWW_AUTHENTICATE: Header = required_header(
    "WWW-Authenticate",
    HeaderFormat::Text,
    "`Bearer`: the request requires a token.",
);
