//! The resources of the contract, grouped by topic, and the definitions that their operations share.

mod access;
mod cluster;
mod keys;
mod leases;
mod maintenance;
mod node;
mod quotas;

use super::{Body, Content, Endpoint, Operation, Resource, Success, Verb, parameters};
use crate::http::error::Code;

/// Returns all resources. The router searches them in order, so the most frequently requested come first.
pub(crate) fn resources() -> impl Iterator<Item = &'static Resource> {
    let by_topic = [
        keys::RESOURCES,
        leases::RESOURCES,
        cluster::RESOURCES,
        access::RESOURCES,
        quotas::RESOURCES,
        maintenance::RESOURCES,
        node::RESOURCES,
    ];
    by_topic.into_iter().flatten()
}

pub(crate) const JSON: &str = "application/json";
pub(crate) const BYTES: &str = "application/octet-stream";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) const fn content(media_type: &'static str, schema: &'static str) -> Content {
    Content { media_type, schema, item: None }
}

pub(crate) const OK: Content = content(TEXT, "Ok");

/// Describes a 200 response that consists of one document.
pub(crate) const fn document(description: &'static str, content: &'static [Content]) -> Success {
    Success { status: 200, description, headers: &[], content }
}

pub(crate) const fn json_body(schema: &'static [(&'static str, &'static str)]) -> Option<Body> {
    Some(Body {
        description: "Parsed as JSON regardless of the media type.",
        is_required: true,
        content: schema,
    })
}

/// The errors that any request may produce.
pub(crate) const COMMON_ERRORS: &[Code] =
    &[Code::BadParameter, Code::CrossOrigin, Code::UnknownHost, Code::HeadTooLarge];

/// The errors from reading a request body.
pub(crate) const BODY_ERRORS: &[Code] = &[Code::BadBody, Code::RequestTimeout, Code::ValueTooLarge];

/// The errors from obtaining a view to read.
pub(crate) const READ_ERRORS: &[Code] = &[
    Code::NotLeader,
    Code::Overloaded,
    Code::NoLeader,
    Code::NotReady,
    Code::TooStale,
    Code::Timeout,
    Code::StorageFailed,
];

/// The errors of a write that failed or has an unknown outcome.
pub(crate) const WRITE_ERRORS: &[Code] = &[
    Code::NotLeader,
    Code::Superseded,
    Code::KeyReused,
    Code::Refused,
    Code::Overloaded,
    Code::NoLeader,
    Code::NotReady,
    Code::Timeout,
    Code::StorageFull,
    Code::StorageFailed,
    Code::Internal,
];

/// The errors of a write that puts keys, and may name a lease.
pub(crate) const PUT_ERRORS: &[Code] =
    &[Code::LeaseNotFound, Code::LeaseLimit, Code::QuotaExceeded];

/// The only error of a request that the node serves from memory: the node does not respond, as during a shutdown.
pub(crate) const STATUS_ERRORS: &[Code] = &[Code::NotReady];

/// Describes a GET with the tag `node` and no inputs. Other operations use it as a base and override its fields.
pub(crate) const fn get_operation(
    endpoint: Endpoint,
    id: &'static str,
    summary: &'static str,
    responses: &'static [Success],
    problems: &'static [&'static [Code]],
) -> Operation {
    Operation {
        endpoint,
        verb: Verb::Get,
        id,
        tag: "node",
        summary,
        parameters: &[],
        headers: &[],
        body: None,
        responses,
        problems,
    }
}

/// The errors of a request that takes the parameter `node`.
pub(crate) const RELAY_ERRORS: &[Code] =
    &[Code::UnknownNode, Code::NodeUnreachable, Code::NotReady];

/// Describes a GET about one node, which the parameter `node` selects.
pub(crate) const fn relayed_operation(
    endpoint: Endpoint,
    id: &'static str,
    summary: &'static str,
    responses: &'static [Success],
) -> Operation {
    Operation {
        parameters: &[parameters::NODE],
        ..get_operation(endpoint, id, summary, responses, &[COMMON_ERRORS, RELAY_ERRORS])
    }
}
