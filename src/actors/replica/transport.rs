//! The transport between the nodes of an eventually consistent store.

use std::future::ready;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::progress::Progress;

/// Delivers a request to the node at an address and returns its response. An error is a string that describes the
/// failure, for log messages.
pub trait ReplicaTransport: Send + Sync + 'static {
    /// Sends `POST /members/sync` to `address`, which is `host:port`.
    fn ask(&self, address: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;

    /// Waits for the first lookup of the name in `address`, however long that takes. Timeouts start after this.
    fn prepare(&self, _address: &str) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// Works like [`ReplicaTransport::ask`] or, given `via`, like [`ReplicaTransport::ask_via`]. It notes when bytes move.
    #[doc(hidden)]
    fn exchange(
        &self,
        address: &str,
        via: Option<SocketAddr>,
        request: Bytes,
        _progress: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        match via {
            Some(via) => self.ask_via(address, via, request),
            None => self.ask(address, request),
        }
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
    #[doc(hidden)]
    fn source_ip(&self, _address: &str) -> BoxFuture<'static, Option<IpAddr>> {
        Box::pin(ready(None))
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
