//! Leaving the store, and removing another member.
//!
//! A node leaves only after a *handover*, so that its disk can be discarded:
//!
//! 1. It waits until a member has the writes that it had when the leave began. Clients keep writing meanwhile.
//! 2. It closes its write gate, and waits for the writes in flight.
//! 3. A member confirms that it has all writes, and that its own gate is open. If that member leaves later, its own
//!    handover includes them. Two nodes that leave at once therefore cannot rely on each other.
//!
//! If step 3 fails, the node opens its gate and tries again after a random delay.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::{sleep, timeout};

use super::membership::FAILED_AFTER;
use super::outgoing::{CallError, Destination, SendOptions};
use super::wire::SyncRequestBody;
use super::{Core, RETRY_DELAY, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::diagnostics::Depth;
use crate::eventual::step::Step;
use crate::eventual::{Members, Vector};

/// The time limit of a handover. It is shorter than the timeout of the request with which another member may have
/// started it.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

/// The time limit of a handover before a forced leave.
const FORCED_HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest time for which one attempt refuses writes. It allows for an anti-entropy scan.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The bounds of the delay between two attempts.
const ATTEMPT_DELAY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

const FORCE_REMEDY: &str =
    "To give up the writes that only it has, use `?force=true` or `conuresh remove --force`";

type ClosedGate = OwnedRwLockWriteGuard<()>;

/// The evidence that suffices to remove a member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// Another member has all its writes.
    AfterHandover,
    /// That, or it appears to be dead. A port that refuses connections does not prove that it took no further writes.
    AlsoIfDead,
    Forced,
}

/// The progress of this node's departure from its store.
#[derive(Default)]
pub(super) struct Departure {
    pub is_leaving: Cell<bool>,
    /// The writes that a member confirmed when this node left. They let a repeated leave succeed.
    pub handed_over: RefCell<Vector>,
}

impl Core {
    /// Makes the named member leave, or this node if there is no name.
    pub(crate) async fn remove(
        &self,
        name: Option<String>,
        removal: Removal,
    ) -> Result<(), RequestError> {
        match name {
            Some(name) if name != self.options.name => self.remove_other(&name, removal).await,
            _ => self.leave(removal == Removal::Forced).await,
        }
    }

    /// Hands this node's writes over, and continues alone.
    pub(crate) async fn leave(&self, is_forced: bool) -> Result<(), RequestError> {
        let limit = if is_forced { FORCED_HANDOVER_TIMEOUT } else { HANDOVER_TIMEOUT };
        let mut gate = timeout(limit, self.hand_over()).await.ok().flatten();
        if gate.is_none() && !is_forced {
            let (name, (_, replica)) = (&self.options.name, self.state().map_err(not_ready)?);
            let cause = if replica.is_apart {
                format!("{name} has already left its store, and no other node receives its writes")
            } else if self.other_names(&replica).next().is_none() {
                format!("{name} is the only member, so no other node has its data")
            } else {
                format!(
                    "{name} stays a member, because no other member has confirmed that it has all its writes. Start \
                     another member or let it catch up, and try again"
                )
            };
            return Err(refusal(cause));
        }
        if gate.is_none() {
            log::warn!("leaving by force: the other members may lack writes of this node");
            gate = timeout(limit, self.env.local.write_gate.clone().write_owned()).await.ok();
        }
        let result = self.separate().await;
        drop(gate);
        result.map_err(not_ready)
    }

    /// Waits until another member has all writes of this node. Returns `None` if there is no other member.
    async fn hand_over(&self) -> Option<ClosedGate> {
        loop {
            let (_, replica) = self.state().ok()?;
            let has_other_members = self.other_names(&replica).next().is_some();
            if has_other_members {
                self.until_replicated(&replica.standing.vector).await;
            }
            let gate = timeout(ATTEMPT_TIMEOUT, self.attempt_handover()).await.ok().flatten();
            if gate.is_some() || !has_other_members {
                return gate;
            }
            sleep(self.random_duration(ATTEMPT_DELAY)).await;
        }
    }

    async fn attempt_handover(&self) -> Option<ClosedGate> {
        let gate = self.env.local.write_gate.clone().write_owned().await;
        // A write that has timed out may still be in the log. This step is applied after it.
        self.commit_step(Step::Members(Members::default())).await.ok()?;
        // During a full resync, the version vector omits writes that this node has.
        let (_, replica) = self.state().ok().filter(|(_, replica)| replica.before.is_none())?;
        let (vector, others) = (&replica.standing.vector, self.other_destinations(&replica));
        if others.is_empty() {
            return self.departure.handed_over.borrow().covers_all(vector).then_some(gate);
        }
        self.until_replicated(vector).await;
        let mut confirmations: FuturesUnordered<_> =
            others.iter().map(|member| self.confirms_handover(member, vector)).collect();
        while !confirmations.next().await? {}
        self.departure.handed_over.replace(vector.clone());
        Some(gate)
    }

    async fn until_replicated(&self, vector: &Vector) {
        while !self.is_replicated(vector) {
            sleep(RETRY_DELAY).await;
        }
    }

    fn is_replicated(&self, vector: &Vector) -> bool {
        self.peers.borrow().ready().any(|(_, peer)| peer.sync_state.vector.covers_all(vector))
    }

    async fn confirms_handover(&self, member: &Destination, vector: &Vector) -> bool {
        let Ok((header, report)) = self.ask_for_report(member, Depth::Current).await else {
            return false;
        };
        let will_keep_them = !report.is_leaving && !report.is_corrupt;
        will_keep_them && !header.is_returning && header.standing.vector.covers_all(vector)
    }

    /// Notifies the members, and detaches this node from them.
    async fn separate(&self) -> Result<(), String> {
        let (_, replica) = self.state()?;
        if replica.is_apart {
            return Ok(());
        }
        self.departure.is_leaving.set(true);
        self.note_leave().await;
        let mut remaining = replica.members.clone();
        remaining.mark_removed(&self.options.name);
        let options = SendOptions { list: Some(remaining), ..SendOptions::default() };
        let notify = |to| self.send_with_state(&replica, to, SyncRequestBody::Hello, &options);
        let others = self.other_destinations(&replica);
        join_all(others.iter().map(notify)).await;
        let members = replica.members.alone(&self.options.name);
        let left = self.commit_step(Step::Leave { members, store: self.new_store_id() }).await;
        self.peers.borrow_mut().retain(|_| false);
        self.departure.is_leaving.set(false);
        left?;
        // Reading the state publishes it, while the write gate is still closed.
        self.state()?;
        log::info!("this node has left the store; stop it, or see `conuresh doctor` to keep it");
        Ok(())
    }

    async fn remove_other(&self, name: &str, removal: Removal) -> Result<(), RequestError> {
        let (member, is_forced) = (self.find_member(name)?, removal == Removal::Forced);
        let result = match self.send_request(&member, SyncRequestBody::Hello).await {
            Ok(_) => self.request_leave(name, &member, is_forced).await,
            Err(error) if removal == Removal::AlsoIfDead => {
                self.check_dead(name, &member, &error).await
            }
            Err(error) => Err(refusal(format!(
                "{name} stays a member: it is unreachable ({error}), so it cannot hand over its writes. Make it reachable and try again"
            ))),
        };
        match result {
            Err(error) if !is_forced => return Err(error),
            Err(_) => log::warn!(
                "removing member {name} by force: this store may lack writes that it has"
            ),
            Ok(()) => log::info!("removing member {name}"),
        }
        let mut members = self.state().map_err(not_ready)?.1.members.clone();
        members.mark_removed(name);
        self.commit_step(Step::Members(members)).await.map_err(not_ready)?;
        self.peers.borrow_mut().retain(|peer| peer != name);
        Ok(())
    }

    async fn request_leave(
        &self,
        name: &str,
        member: &Destination,
        is_forced: bool,
    ) -> Result<(), RequestError> {
        let body = if is_forced { SyncRequestBody::ForcedLeave } else { SyncRequestBody::Leave };
        let reply = self.send_request(member, body).await;
        // A node that has left lists only itself.
        let detail = match reply.map(|reply| reply.head.members) {
            Ok(Some(members)) if members.present().count() == 1 => return Ok(()),
            Ok(_) => format!("{name} has not confirmed its leave; try again"),
            Err(error) => format!("{name} has not confirmed its leave: {error}"),
        };
        Err(RequestError::Refused { detail })
    }

    /// Checks that a member which does not respond is dead, and that no write of it is known to be missing.
    async fn check_dead(
        &self,
        name: &str,
        member: &Destination,
        error: &CallError,
    ) -> Result<(), RequestError> {
        let reached_at = self.peers.borrow().get(name).and_then(|it| it.reached_address.clone());
        let is_down = match error {
            // If the member has never responded there, the listed address may be outdated, and the member may run elsewhere.
            CallError::Refused { name: found, .. } | CallError::OtherMember { name: found } => {
                found == name || reached_at.as_ref() == Some(&member.address)
            }
            _ => self.env.transport.is_down(&member.address).await,
        };
        let (_, replica) = self.state().map_err(not_ready)?;
        let last_known = self.peers.borrow().get(name).map(|peer| peer.sync_state.vector.clone());
        let is_missing = |vector: &Vector| {
            !replica.standing.vector.covers_all(vector) && !self.is_replicated(vector)
        };
        let cause = if last_known.as_ref().is_some_and(is_missing) {
            "and has writes that no other member has"
        } else if self.time_since_contact(name) >= FAILED_AFTER {
            return Ok(());
        } else if !is_down {
            "but may still run and accept writes"
        } else if last_known.is_none() {
            "and may have accepted writes before this node started"
        } else {
            return Ok(());
        };
        Err(refusal(format!(
            "{name} stays a member: it is unreachable ({error}), {cause}. Make it reachable and try again"
        )))
    }
}

fn refusal(cause: String) -> RequestError {
    RequestError::Refused { detail: format!("{cause}. {FORCE_REMEDY}") }
}
