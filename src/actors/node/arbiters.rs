//! The placement of a node's actors on threads.

use std::ffi::CStr;

use actix::prelude::*;

use crate::threads;

/// The threading model of a node.
#[derive(Debug, Clone)]
pub enum Threads {
    /// Storage, checkpoints and the log each have their own thread. Raft runs on `consensus`, which must be the thread
    /// of [`Environment::runtime`](super::Environment::runtime), so that the actor, openraft and the peer connections
    /// wake each other without a system call (docs/design/consensus.md, "Threading model").
    Dedicated { consensus: ArbiterHandle },
    /// All actors run on the thread that starts the node, as in a simulation.
    Here,
}

/// Starts an actor on a new thread or on the current one, as `threads` specifies.
pub(super) fn start_actor<A: Actor<Context = Context<A>>>(
    threads: &Threads,
    arbiters: &mut Vec<Arbiter>,
    name: &'static CStr,
    new_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
) -> Addr<A> {
    match threads {
        Threads::Here => A::create(new_actor),
        Threads::Dedicated { .. } => {
            let arbiter = Arbiter::new();
            arbiter.spawn_fn(|| threads::name(name));
            let address = A::start_in_arbiter(&arbiter.handle(), new_actor);
            arbiters.push(arbiter);
            address
        }
    }
}
