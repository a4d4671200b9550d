//! The path of a call from its request to its handler and back, over gRPC or the JSON gateway.

pub(crate) mod call;
pub(crate) mod consistency;
pub(crate) mod endpoint;
pub(crate) mod gateway;
pub(crate) mod large_message;
pub(crate) mod route;
pub(super) mod slots;
pub(crate) mod stream;
pub(crate) mod unary;
