//! The transport between the nodes of an eventually consistent store.

use std::future::ready;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::progress::Progress;

/// Delivers a request to the node at an address and returns its response. An error is a string that describes the
/// failure, for log messages.
pub trait ReplicaTransport: Send + Sync + 'static {
    /// Sends `POST /members/sync` to `address`, which is `host:port`, and notes in `progress` when bytes move.
    ///
    /// With `via`, which [`ReplicaTransport::resolve`] has returned for `address`, it uses a new connection to that. HTTP and TLS
    /// still use the host name.
    fn exchange(
        &self,
        address: &str,
        via: Option<SocketAddr>,
        request: Bytes,
        progress: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Waits for the first lookup of the name in `address`, however long that takes. Timeouts start after this.
    fn prepare(&self, _address: &str) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// Returns the current socket addresses of `address`, or none if it cannot be resolved.
    fn resolve(&self, _address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(ready(Vec::new()))
    }

    /// Returns whether it is certain that no process listens at `address`, as opposed to one that hangs or is cut off.
    fn is_down(&self, _address: &str) -> BoxFuture<'static, bool> {
        Box::pin(ready(false))
    }

    /// Returns the IP address from which this machine sends to `address`, if that is known.
    fn source_ip(&self, _address: &str) -> BoxFuture<'static, Option<IpAddr>> {
        Box::pin(ready(None))
    }
}
