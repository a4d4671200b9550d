//! The maintenance routes: backup and compaction.

use super::{BYTES, COMMON_ERRORS, JSON, READ_ERRORS, RELAY_ERRORS, content, get_operation};
use crate::http::access_control::RequiredPermission;
use crate::http::admin::{archive, backup, compact};
use crate::http::contract::parameters::{
    self as p, APPLIED_INDEX, CLUSTER_ID, CONTENT_DISPOSITION, STORE_REVISION,
};
use crate::http::contract::{Content, Endpoint, Operation, Path, Resource, Success, Verb};
use crate::http::error::Code;
use crate::http::protocol::headers::NDJSON;

pub(crate) static RESOURCES: &[Resource] = &[
    Resource {
        path: Path::Exact("/backup"),
        label: "backup",
        operations: &[Operation {
            tag: "upkeep",
            parameters: &[p::BACKUP],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Backup, |params, request, state| {
                    Box::pin(backup::get(params, request, state))
                }),
                "backup",
                "Download a backup of the whole store",
                &[Success {
                    status: 200,
                    description: "The backup file, in the format described in docs/FORMAT.md. If the transfer fails, \
                        the terminating chunk is omitted.",
                    headers: &[STORE_REVISION, APPLIED_INDEX, CLUSTER_ID, CONTENT_DISPOSITION],
                    content: &[content(BYTES, "Bytes")],
                }],
                &[COMMON_ERRORS, READ_ERRORS],
            )
        }],
    },
    Resource {
        path: Path::Exact("/backups"),
        label: "backup",
        operations: &[Operation {
            tag: "upkeep",
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Backup, |_, _, state| {
                    Box::pin(archive::inventory(state))
                }),
                "backups",
                "List the revisions and times that the continuous backup can restore",
                &[Success {
                    status: 200,
                    description: "`location` is empty if `backup_to` is not set.",
                    headers: &[],
                    content: &[content(JSON, "Backups")],
                }],
                &[COMMON_ERRORS, &[Code::Overloaded, Code::NotReady, Code::Refused]],
            )
        }],
    },
    Resource {
        path: Path::Exact("/backups/keys"),
        label: "backup",
        operations: &[Operation {
            tag: "upkeep",
            parameters: &[p::PAST_KEYS],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Keys, |params, request, state| {
                    Box::pin(archive::keys(params, request, state))
                }),
                "pastKeys",
                "Read the keys of an earlier state, from the history or the continuous backup",
                &[Success {
                    status: 200,
                    description: "Any `progress` lines, the keys in order, and `end` or `error`.",
                    headers: &[STORE_REVISION],
                    content: &[Content {
                        media_type: NDJSON,
                        schema: "Lines",
                        item: Some("PastLine"),
                    }],
                }],
                &[
                    COMMON_ERRORS,
                    READ_ERRORS,
                    &[Code::RevisionInFuture, Code::Refused, Code::StorageFull],
                ],
            )
        }],
    },
    Resource {
        path: Path::Exact("/compact"),
        label: "compact",
        operations: &[Operation {
            tag: "upkeep",
            verb: Verb::Post,
            parameters: &[p::NODE],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Operate, |params, _, state| {
                    Box::pin(compact::post(params, state))
                }),
                "compact",
                "Compact this node's database file to release free space",
                &[Success {
                    status: 202,
                    description: "Compaction has started. `compacting` in `GET /status` is false once it has finished.",
                    headers: &[],
                    content: &[content(JSON, "Compacting")],
                }],
                &[COMMON_ERRORS, RELAY_ERRORS, &[Code::Overloaded, Code::Refused, Code::Timeout]],
            )
        }],
    },
];
