//! The routes for cluster membership and leadership.

use super::{
    BODY_ERRORS, COMMON_ERRORS, JSON, OK, STATUS_ERRORS, content, document, get_operation,
    json_body,
};
use crate::http::access_control::RequiredPermission;
use crate::http::admin::{cluster, health, top};
use crate::http::contract::{Endpoint, Operation, Path, Resource, Success, Verb, parameters};
use crate::http::error::Code;

/// The errors of a cluster change that failed or has an unknown outcome.
const CHANGE_ERRORS: &[Code] = &[
    Code::NodeConflict,
    Code::UnknownNode,
    Code::Refused,
    Code::Overloaded,
    Code::NoLeader,
    Code::NotReady,
    Code::Timeout,
    Code::StorageFailed,
];

const DONE: &[Success] = &[document("The change is complete.", &[OK])];

/// Describes an operation that changes the cluster.
const fn change(
    endpoint: Endpoint,
    id: &'static str,
    summary: &'static str,
    body: &'static [(&'static str, &'static str)],
) -> Operation {
    Operation {
        endpoint,
        verb: Verb::Post,
        id,
        tag: "cluster",
        summary,
        parameters: &[],
        headers: &[],
        body: json_body(body),
        responses: DONE,
        problems: &[COMMON_ERRORS, BODY_ERRORS, CHANGE_ERRORS],
    }
}

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Exact("/cluster/health"),
        label: "cluster_health",
        operations: &[Operation {
            parameters: &[parameters::CLUSTER_HEALTH],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Monitor, |params, _, state| {
                    Box::pin(health::cluster(params, state))
                }),
                "clusterHealth",
                "Ask all members for their state, and get the verdict on the cluster with its problems",
                &[document(
                    "The result, whatever the verdict is.",
                    &[content(JSON, "ClusterHealth")],
                )],
                &[COMMON_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/cluster/top"),
        label: "cluster_top",
        operations: &[Operation {
            parameters: &[parameters::CLUSTER_TOP],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Admin, |params, _, state| {
                    Box::pin(top::top(params, state))
                }),
                "clusterTop",
                "Sample the requests of all members, and get who or what causes the most load",
                &[document("The sample has ended.", &[content(JSON, "Top")])],
                &[COMMON_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/raft/config"),
        label: "raft_config",
        operations: &[Operation {
            tag: "cluster",
            ..get_operation(
                // Clients track the member list, so every authenticated user may read it.
                Endpoint::Plain(RequiredPermission::Login, |_, request, state| {
                    Box::pin(cluster::config(request, state))
                }),
                "members",
                "List the cluster members",
                &[document(
                    "The members, from this node's local state.",
                    &[content(JSON, "Members")],
                )],
                &[COMMON_ERRORS, STATUS_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/join"),
        label: "join",
        operations: &[change(
            Endpoint::Join,
            "join",
            "Add a node to the cluster",
            &[(JSON, "Join")],
        )],
    },
    Resource {
        path: Path::Exact("/remove"),
        label: "remove",
        operations: &[Operation {
            headers: &[parameters::PREFER_WAIT],
            ..change(
                Endpoint::Remove,
                "remove",
                "Remove a member from the cluster",
                &[(JSON, "MemberName")],
            )
        }],
    },
    Resource {
        path: Path::Exact("/transfer"),
        label: "transfer",
        operations: &[change(
            Endpoint::Transfer,
            "transfer",
            "Transfer leadership to a member",
            &[(JSON, "MemberName")],
        )],
    },
];
