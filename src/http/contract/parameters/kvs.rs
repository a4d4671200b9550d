//! The query parameters of the routes that only the KVS API has.

use super::{KEY_TTL, Kind, Parameter, parameter};

/// The parameters of GET, PUT and DELETE on `/kv/{path}` in the KVS API. They lack `redirect`, because a KVS node never
/// forwards requests.
pub(crate) const KVS_GET: &[Parameter] =
    &[parameter("after", Kind::Bytes, "Waits until this node has this version or a later one.")];
pub(crate) const KVS_PUT: &[Parameter] = &[KEY_TTL];
pub(crate) const KVS_DELETE: &[Parameter] = &[];

pub(crate) const KVS_LEAVE: &[Parameter] = &[
    parameter("force", Kind::Flag, "Removes the node even if writes exist only there."),
    parameter(
        "handover",
        Kind::Flag,
        "Has no effect: without `force`, a node always hands its writes over.",
    ),
];
