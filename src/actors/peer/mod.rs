//! The peer transport: authenticated request-response connections between nodes.
//!
//! Suggested reading order:
//!
//! * [`net`]: the network as a trait, so that a simulation can inject partitions, delays and loss;
//! * [`frame`]: length-prefixed, checksummed frames of bounded size;
//! * [`handshake`]: mutual identification and proof of the cluster secret;
//! * [`versions`]: protocol version negotiation;
//! * [`dial`]: outgoing connections;
//! * [`link`]: the client side, one persistent connection with many requests in flight;
//! * [`listener`]: the server side.
//!
//! Payloads are opaque here; [`super::raft`] interprets them as Raft RPCs and forwarded requests. The cluster secret
//! keeps unauthorized nodes out, provided that the network is trusted not to read or modify traffic. Any other network
//! requires the TLS implementation of [`net`].

pub mod dial;
pub mod frame;
pub mod handshake;
pub mod link;
pub mod listener;
pub mod net;
mod refusals;
mod secret;
mod tracked;
pub mod versions;

use std::future::Future;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

/// A handle that spawns tasks on a runtime and cancels them all when the node is closed or dropped.
///
/// In a real node the runtime is that of the consensus thread. In a simulation it is the single paused runtime, and
/// dropping the [`TaskOwner`] is part of simulating a crash.
#[derive(Clone)]
pub struct Spawner {
    runtime: tokio::runtime::Handle,
    cancelled: watch::Receiver<()>,
}

/// A guard that cancels all tasks of its [`Spawner`] when dropped.
pub struct TaskOwner {
    _cancel: watch::Sender<()>,
}

impl Spawner {
    pub fn new(runtime: tokio::runtime::Handle) -> (TaskOwner, Spawner) {
        let (sender, cancelled) = watch::channel(());
        (TaskOwner { _cancel: sender }, Spawner { runtime, cancelled })
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that tokio's task code is compiled once instead of once per caller.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let mut cancelled = self.cancelled.clone();
        self.runtime.spawn(async move {
            tokio::select! {
                biased;
                // The owner never sends; the channel closes when it is dropped.
                _ = cancelled.changed() => {}
                () = task => {}
            }
        });
    }

    /// Returns whether the node's tasks have been cancelled.
    pub fn has_ended(&self) -> bool {
        self.cancelled.has_changed().is_err()
    }

    /// Returns the runtime, for work that must outlive or precede the node's tasks.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }
}
