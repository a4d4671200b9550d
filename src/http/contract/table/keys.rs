//! The routes for keys, ranges, transactions and watches.

use super::{
    BODY_ERRORS, BYTES, COMMON_ERRORS, JSON, OK, PUT_ERRORS, READ_ERRORS, WRITE_ERRORS, content,
    json_body,
};
use crate::http::contract::parameters::{
    self as p, DELETED, ETAG, Header, IDEMPOTENCY_KEY, IF_MATCH, IF_NONE_MATCH_READ,
    IF_NONE_MATCH_WRITE, LAST_EVENT_ID, LAST_PAGE, LEASE, OPTIONAL_STORE_REVISION, Parameter,
    STALE_MS, STORE_REVISION, TTL, UNBUFFERED, VARY,
};
use crate::http::contract::{Body, Content, Endpoint, Operation, Path, Resource, Success, Verb};
use crate::http::error::Code;
use crate::http::protocol::headers::NDJSON;

/// The errors of a request that names a key or a range.
const KEY_ERRORS: &[Code] = &[Code::MissingKey, Code::KeyTooLong];

/// The errors of a read at a revision that is not available.
const REVISION_ERRORS: &[Code] = &[Code::RevisionInFuture, Code::RevisionTrimmed];

const ADD_ERRORS: &[Code] = &[Code::OutOfBounds, Code::NotAnInteger, Code::Overflow];

const READ_HEADERS: &[Header] = &[ETAG, STORE_REVISION, STALE_MS, TTL, LEASE, VARY];

const NOT_MODIFIED: Success = Success {
    status: 304,
    description: "Not modified: the client's cached copy is current.",
    headers: READ_HEADERS,
    content: &[],
};

const ONE_KEY_RESPONSES: &[Success] = &[
    Success {
        status: 200,
        description: "The value or, with `Accept: application/json`, its record.",
        headers: READ_HEADERS,
        content: &[content(BYTES, "Bytes"), content(JSON, "ReadKey")],
    },
    NOT_MODIFIED,
];

const READ_RESPONSES: &[Success] = &[
    Success {
        status: 200,
        description: "For a key, the value or, with `Accept: application/json`, its record. For a range, one page, or \
            the whole range as newline-delimited JSON.",
        headers: READ_HEADERS,
        content: &[
            content(BYTES, "Bytes"),
            content(JSON, "Read"),
            Content { media_type: NDJSON, schema: "Lines", item: Some("Line") },
        ],
    },
    NOT_MODIFIED,
];

const PUT_RESPONSES: &[Success] = &[Success {
    status: 200,
    description: "The value is stored durably on a majority of the nodes.",
    headers: &[ETAG, STORE_REVISION],
    content: &[OK, content(JSON, "Written")],
}];

const DELETE_RESPONSES: &[Success] = &[Success {
    status: 200,
    description: "The keys were deleted or did not exist.",
    headers: &[DELETED, STORE_REVISION],
    content: &[OK, content(JSON, "Deleted")],
}];

const MODIFY_RESPONSES: &[Success] = &[Success {
    status: 200,
    description: "An add or touch returns the new value as a read does. A copy or rename responds as a put does.",
    headers: &[ETAG, STORE_REVISION, TTL, LEASE],
    content: &[content(BYTES, "Bytes"), OK, content(JSON, "Modified")],
}];

const PUT_BODY: Option<Body> = Some(Body {
    description: "The value, regardless of the media type. It takes precedence over `value`. A request with neither gets 400.",
    is_required: false,
    content: &[(BYTES, "Bytes")],
});

const fn read(
    id: &'static str,
    parameters: &'static [&'static [Parameter]],
    responses: &'static [Success],
) -> Operation {
    Operation {
        endpoint: Endpoint::Read,
        verb: Verb::Get,
        id,
        tag: "keys",
        summary: "Read a key, its history, or a range of keys",
        parameters,
        headers: &[IF_MATCH, IF_NONE_MATCH_READ],
        body: None,
        responses,
        problems: &[
            COMMON_ERRORS,
            KEY_ERRORS,
            REVISION_ERRORS,
            &[Code::KeyNotFound, Code::ConditionFailed, Code::Refused],
            READ_ERRORS,
        ],
    }
}

const fn put(id: &'static str, parameters: &'static [&'static [Parameter]]) -> Operation {
    Operation {
        endpoint: Endpoint::Put,
        verb: Verb::Put,
        id,
        tag: "keys",
        summary: "Store a value under a key",
        parameters,
        headers: &[IF_MATCH, IF_NONE_MATCH_WRITE, IDEMPOTENCY_KEY],
        body: PUT_BODY,
        responses: PUT_RESPONSES,
        problems: &[
            COMMON_ERRORS,
            KEY_ERRORS,
            BODY_ERRORS,
            &[Code::ConditionFailed],
            PUT_ERRORS,
            WRITE_ERRORS,
        ],
    }
}

const fn modify(id: &'static str, parameters: &'static [&'static [Parameter]]) -> Operation {
    Operation {
        endpoint: Endpoint::Modify,
        verb: Verb::Post,
        summary: "Add to a counter, or touch, copy or rename a key",
        body: None,
        responses: MODIFY_RESPONSES,
        problems: &[
            COMMON_ERRORS,
            KEY_ERRORS,
            ADD_ERRORS,
            &[Code::MethodNotAllowed, Code::BadBody, Code::KeyNotFound, Code::ConditionFailed],
            &[Code::KeyHasLease, Code::LeaseLimit, Code::QuotaExceeded],
            WRITE_ERRORS,
        ],
        ..put(id, parameters)
    }
}

const fn delete(id: &'static str, parameters: &'static [&'static [Parameter]]) -> Operation {
    Operation {
        endpoint: Endpoint::Delete,
        verb: Verb::Delete,
        id,
        tag: "keys",
        summary: "Delete a key or a range of keys",
        parameters,
        headers: &[IF_MATCH, IF_NONE_MATCH_WRITE, IDEMPOTENCY_KEY],
        body: None,
        responses: DELETE_RESPONSES,
        problems: &[COMMON_ERRORS, KEY_ERRORS, &[Code::ConditionFailed], WRITE_ERRORS],
    }
}

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Parameterized { prefix: "/kv/", parameter: &p::KEY_IN_PATH, suffix: "" },
        label: "kv",
        operations: &[
            read("readKey", &[p::READ_KEY], ONE_KEY_RESPONSES),
            put("putKey", &[p::PUT_KEY]),
            delete("deleteKey", &[p::DELETE_KEY]),
            modify("modifyKey", &[p::MODIFY_KEY]),
        ],
    },
    Resource {
        path: Path::Exact("/kv"),
        label: "kv",
        operations: &[
            Operation {
                headers: &[IF_MATCH, IF_NONE_MATCH_READ, LAST_PAGE],
                ..read("read", &[p::ONE_KEY, p::READ_KEY, p::RANGE, p::READ_RANGE], READ_RESPONSES)
            },
            put("put", &[p::ONE_KEY, p::PUT_KEY]),
            delete("delete", &[p::ONE_KEY, p::DELETE_KEY, p::DELETE_RANGE]),
            modify("modify", &[p::ONE_KEY, p::MODIFY_KEY]),
        ],
    },
    Resource {
        path: Path::Exact("/txn"),
        label: "txn",
        operations: &[Operation {
            endpoint: Endpoint::Txn,
            verb: Verb::Post,
            id: "txn",
            tag: "keys",
            summary: "Evaluate comparisons and execute one of two branches atomically",
            parameters: &[p::TXN],
            headers: &[IDEMPOTENCY_KEY],
            body: json_body(&[(JSON, "Txn")]),
            responses: &[Success {
                status: 200,
                description: "The transaction was executed. The selected branch may be empty.",
                headers: &[STORE_REVISION],
                content: &[content(JSON, "TxnAnswer")],
            }],
            problems: &[
                COMMON_ERRORS,
                KEY_ERRORS,
                BODY_ERRORS,
                &[Code::TooManyOps],
                ADD_ERRORS,
                PUT_ERRORS,
                WRITE_ERRORS,
            ],
        }],
    },
    Resource {
        path: Path::Exact("/watch"),
        label: "watch",
        operations: &[Operation {
            endpoint: Endpoint::Watch,
            verb: Verb::Get,
            id: "watch",
            tag: "keys",
            summary: "Stream the changes of a key or a range as server-sent events",
            parameters: &[p::WATCH],
            headers: &[LAST_EVENT_ID, p::WATCHED_CLUSTER_ID],
            body: None,
            responses: &[Success {
                status: 200,
                description: "A stream of events that continues until the client disconnects.",
                headers: &[OPTIONAL_STORE_REVISION, p::WATCHED_CLUSTER_ID, UNBUFFERED],
                content: &[Content {
                    media_type: "text/event-stream",
                    schema: "Events",
                    item: Some("EventData"),
                }],
            }],
            problems: &[
                COMMON_ERRORS,
                KEY_ERRORS,
                &[Code::RevisionTrimmed, Code::Overloaded, Code::NotReady, Code::StorageFailed],
                &[Code::NoLeader, Code::Timeout],
            ],
        }],
    },
];
