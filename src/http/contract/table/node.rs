//! The routes for the state of a single node.

use std::future::ready;

use super::{
    BODY_ERRORS, COMMON_ERRORS, JSON, OK, RELAY_ERRORS, STATUS_ERRORS, TEXT, content, document,
    get_operation, relayed_operation,
};
use crate::http::access_control::RequiredPermission;
use crate::http::admin::{health, log_level, relay};
use crate::http::contract::{
    Body, Endpoint, Operation, Path, Resource, Success, Verb, parameters as p,
};
use crate::metrics;
use conure_node::actors::messages::relay::NodeRequest;

const LOG_LEVEL_RESPONSES: &[Success] = &[document(
    "The current log filter.",
    &[content(TEXT, "LogFilter"), content(JSON, "LogLevel")],
)];

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Exact("/status"),
        label: "status",
        operations: &[relayed_operation(
            Endpoint::Plain(RequiredPermission::Monitor, |params, _, state| {
                Box::pin(relay::json(NodeRequest::Status, params, state))
            }),
            "status",
            "Get the status of this node and its leader",
            &[document("The status, from this node's local state.", &[content(JSON, "Status")])],
        )],
    },
    Resource {
        path: Path::Exact("/raft/stats"),
        label: "raft_stats",
        operations: &[relayed_operation(
            Endpoint::Plain(RequiredPermission::Monitor, |params, _, state| {
                Box::pin(relay::json(NodeRequest::Stats, params, state))
            }),
            "raftStats",
            "Get the state of the Raft log and, on the leader, each peer's replication progress",
            &[document(
                "The statistics, from this node's local state.",
                &[content(JSON, "RaftStats")],
            )],
        )],
    },
    Resource {
        path: Path::Exact("/livez"),
        label: "livez",
        operations: &[get_operation(
            Endpoint::Plain(RequiredPermission::Nothing, |_, _, _| {
                Box::pin(ready(Ok(health::livez())))
            }),
            "livez",
            "Liveness probe: check that the process responds",
            &[document("The process is alive.", &[OK])],
            &[COMMON_ERRORS],
        )],
    },
    Resource {
        path: Path::Exact("/readyz"),
        label: "readyz",
        operations: &[Operation {
            parameters: &[p::READYZ],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Nothing, |params, request, state| {
                    Box::pin(health::readyz(params, request, state))
                }),
                "readyz",
                "Readiness probe: check that a leader is known and this node has caught up",
                &[document("The node is ready for traffic.", &[OK, content(JSON, "Ready")])],
                &[COMMON_ERRORS, STATUS_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/health"),
        label: "health",
        operations: &[relayed_operation(
            Endpoint::Plain(RequiredPermission::Monitor, |params, _, state| {
                Box::pin(relay::json(NodeRequest::Health, params, state))
            }),
            "health",
            "Get the node name and cluster size; returns 200 even without a quorum",
            &[document(
                "The health report, from this node's local state.",
                &[content(JSON, "Health")],
            )],
        )],
    },
    Resource {
        path: Path::Exact("/metrics"),
        label: "metrics",
        operations: &[relayed_operation(
            Endpoint::Plain(RequiredPermission::Monitor, |params, request, state| {
                Box::pin(health::metrics(params, request, state))
            }),
            "metrics",
            "Get this node's Prometheus metrics",
            &[document(
                "OpenMetrics or, if `Accept` prefers it, Prometheus's classic text.",
                &[
                    content(metrics::CONTENT_TYPE, "Metrics"),
                    content(metrics::Format::Classic.content_type(), "Metrics"),
                ],
            )],
        )],
    },
    Resource {
        path: Path::Exact("/openapi.json"),
        label: "openapi",
        operations: &[get_operation(
            Endpoint::Plain(RequiredPermission::Nothing, |_, _, _| {
                Box::pin(ready(Ok(health::openapi())))
            }),
            "openapi",
            "Get this OpenAPI document",
            &[document("OpenAPI 3.1.", &[content(JSON, "OpenApi")])],
            &[COMMON_ERRORS],
        )],
    },
    Resource {
        path: Path::Exact("/log-level"),
        label: "log_level",
        operations: &[
            relayed_operation(
                Endpoint::Plain(RequiredPermission::Monitor, |params, request, state| {
                    Box::pin(log_level::get(params, request, state))
                }),
                "logLevel",
                "Get this node's log filter",
                LOG_LEVEL_RESPONSES,
            ),
            Operation {
                verb: Verb::Put,
                problems: &[COMMON_ERRORS, BODY_ERRORS, RELAY_ERRORS],
                body: Some(Body {
                    description: "A comma-separated list of levels or target=level pairs, as plain text or JSON.",
                    is_required: true,
                    content: &[("text/plain", "LogFilter"), (JSON, "LogLevel")],
                }),
                ..relayed_operation(
                    Endpoint::SetLogLevel,
                    "setLogLevel",
                    "Change this node's log filter until its process exits",
                    LOG_LEVEL_RESPONSES,
                )
            },
        ],
    },
];
