//! The placement of a node's actors on threads.

use std::ffi::CStr;

use actix::dev::channel::{AddressReceiver, channel};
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

/// The capacity of a mailbox, which is actix's default.
const MAILBOX_CAPACITY: usize = 16;

/// Creates the address and the mailbox of an actor that has not started yet.
pub(super) fn new_mailbox<A: Actor>() -> (Addr<A>, AddressReceiver<A>) {
    let (sender, mailbox) = channel(MAILBOX_CAPACITY);
    (Addr::new(sender), mailbox)
}

/// Starts an actor on a new thread or on the current one, as `threads` specifies.
pub(super) fn start_actor<A: Actor<Context = Context<A>>>(
    threads: &Threads,
    arbiters: &mut Vec<Arbiter>,
    name: &'static CStr,
    new_actor: impl FnOnce() -> A + Send + 'static,
) -> Addr<A> {
    let (address, mailbox) = new_mailbox();
    start_with_mailbox(threads, arbiters, name, mailbox, new_actor);
    address
}

/// Works like [`start_actor`], for an actor whose address is needed to create it.
pub(super) fn start_with_mailbox<A: Actor<Context = Context<A>>>(
    threads: &Threads,
    arbiters: &mut Vec<Arbiter>,
    name: &'static CStr,
    mailbox: AddressReceiver<A>,
    new_actor: impl FnOnce() -> A + Send + 'static,
) {
    let start = || drop(Context::with_receiver(mailbox).run(new_actor()));
    match threads {
        Threads::Here => start(),
        Threads::Dedicated { .. } => {
            let arbiter = Arbiter::new();
            arbiter.spawn_fn(|| threads::name(name));
            arbiter.spawn_fn(start);
            arbiters.push(arbiter);
        }
    }
}
