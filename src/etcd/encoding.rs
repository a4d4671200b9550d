//! Protobuf and JSON encoding of the messages in `proto`, within the node's memory budgets.

pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod json;
pub(crate) mod outline;
pub(crate) mod piecewise;
pub(crate) mod wire;
