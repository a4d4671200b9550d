//! The routes for quotas by prefix.

use super::access::CHANGE_ERRORS;
use super::{COMMON_ERRORS, JSON, OK, READ_ERRORS, content, document, get_operation};
use crate::http::access_control::RequiredPermission;
use crate::http::admin::quotas;
use crate::http::contract::parameters as p;
use crate::http::contract::{Endpoint, Operation, Path, Resource, Verb};
use crate::http::error::Code;

pub(crate) static RESOURCES: &[Resource] = &[Resource {
    path: Path::Exact("/quotas"),
    label: "quotas",
    operations: &[
        Operation {
            tag: "access",
            parameters: &[p::READ_QUOTAS],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Keys, |params, request, state| {
                    Box::pin(quotas::list(params, request, state))
                }),
                "quotas",
                "List the quotas of the prefixes that the caller may read, with their use",
                &[document("The quotas, in key order.", &[content(JSON, "Quotas")])],
                &[COMMON_ERRORS, READ_ERRORS],
            )
        },
        Operation {
            verb: Verb::Put,
            tag: "access",
            parameters: &[p::QUOTA_PREFIX, p::QUOTA_LIMITS],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Admin, |params, request, state| {
                    Box::pin(quotas::set(params, request, state))
                }),
                "setQuota",
                "Set the quota of a prefix, replacing both of its limits",
                &[document("The quota is in force.", &[OK])],
                &[COMMON_ERRORS, CHANGE_ERRORS],
            )
        },
        Operation {
            verb: Verb::Delete,
            tag: "access",
            parameters: &[p::QUOTA_PREFIX],
            ..get_operation(
                Endpoint::Plain(RequiredPermission::Admin, |params, request, state| {
                    Box::pin(quotas::remove(params, request, state))
                }),
                "removeQuota",
                "Remove the quota of a prefix",
                &[document("The quota was removed.", &[OK])],
                &[COMMON_ERRORS, CHANGE_ERRORS, &[Code::NotFound]],
            )
        },
    ],
}];
