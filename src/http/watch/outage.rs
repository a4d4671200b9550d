//! Ending the watches of a node that is not ready. Cut off from its leader, it would never send another event.
//!
//! Such a node still accepts watches, and ends them again. It cannot tell whether the whole cluster is down, and a refusal
//! would make browsers give up at once, and the client libraries after their timeout.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch::{Receiver, Sender};

use crate::frontend::{Frontend, eventual, node};
use crate::http::error::{Code, Problem};
use crate::sync::Mutex;

/// The number of election timeouts for which a node must be unready. An ordinary election is shorter.
const MAX_MISSED_ELECTIONS: u32 = 3;

/// The readiness monitor that all watches share. It runs only while there are any.
#[derive(Clone, Default)]
pub(crate) struct Outages(Arc<Mutex<Weak<Sender<String>>>>);

impl Outages {
    /// Resolves when the watches must end. A node of an eventually consistent store has no leader to lose, but may leave.
    pub(crate) async fn next(self, frontend: Arc<Frontend>, requires_member: bool) -> Problem {
        let gateway = &frontend.gateway;
        if let Some(replicas) = gateway.replica.as_ref().filter(|_| requires_member) {
            return eventual::departure(replicas).await.into();
        }
        if gateway.replica.is_some() {
            return std::future::pending().await;
        }
        loop {
            let mut causes = self.subscribe(&frontend, gateway.election_timeout);
            // This fails if the monitor was just stopping.
            if causes.changed().await.is_ok() {
                let causes = &*causes.borrow();
                return problem(&format!("this node may be missing changes ({causes})"));
            }
        }
    }

    fn subscribe(&self, frontend: &Arc<Frontend>, interval: Duration) -> Receiver<String> {
        let mut running = self.0.lock();
        if let Some(sender) = running.upgrade() {
            return sender.subscribe();
        }
        let sender = Arc::new(Sender::default());
        *running = Arc::downgrade(&sender);
        let receiver = sender.subscribe();
        tokio::spawn(monitor(frontend.clone(), interval, sender));
        receiver
    }
}

/// Returns the error that ends a stream. `outage` makes the client libraries try for longer than their timeout.
pub(crate) fn problem(cause: &str) -> Problem {
    Problem::new(Code::NotReady, cause)
        .hint("resume the watch, preferably on another node")
        .with("outage", true)
}

async fn monitor(frontend: Arc<Frontend>, interval: Duration, watches: Arc<Sender<String>>) {
    let mut missed = 0;
    while !watches.is_closed() {
        tokio::time::sleep(interval).await;
        let status = node::status(&frontend).await;
        let causes = status.map_or_else(|error| error.to_string(), |it| it.not_ready.join("; "));
        missed = if causes.is_empty() { 0 } else { missed + 1 };
        if missed == MAX_MISSED_ELECTIONS {
            watches.send_replace(causes);
            return;
        }
    }
}
