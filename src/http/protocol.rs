//! The parts of an HTTP message: request target, headers, bodies and responses.

pub(crate) mod body;
pub(crate) mod connection;
pub(crate) mod cors;
pub(crate) mod headers;
mod heads;
pub(crate) mod reply;
pub(crate) mod target;
