//! The transport between the nodes of an eventually consistent store.

use std::future::ready;
use std::net::SocketAddr;

use bytes::Bytes;
use futures_util::future::BoxFuture;

#[doc(hidden)]
pub use crate::compat::names::actors_replica_transport::*;

/// Delivers a request to the node at an address and returns its response. An error is a string that describes the
/// failure, for log messages.
pub trait ReplicaTransport: Send + Sync + 'static {
    /// Sends `POST /members/sync` to `address`, which is `host:port`.
    fn ask(&self, address: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Returns the current socket addresses of `address`, or none if it cannot be resolved.
    fn resolve(&self, _address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(ready(Vec::new()))
    }

    /// Returns whether it is certain that no process listens at `address`, as opposed to one that hangs or is cut off.
    fn is_down(&self, _address: &str) -> BoxFuture<'static, bool> {
        Box::pin(ready(false))
    }

    /// Sends the request over a new connection to `via`, which [`ReplicaTransport::resolve`] has returned
    /// for `address`. HTTP and TLS still use the host name.
    fn ask_via(
        &self,
        _address: &str,
        via: SocketAddr,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        self.ask(&via.to_string(), request)
    }
}
