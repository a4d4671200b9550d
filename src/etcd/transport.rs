//! Connections of the etcd port: the listener, its worker threads, and HTTP/2.

pub(crate) mod authority;
pub(crate) mod body;
pub(crate) mod http2;
mod inbox;
pub(crate) mod server;
pub(crate) mod socket;
mod throttle;
pub(crate) mod workers;
