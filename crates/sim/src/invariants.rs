//! Invariants that are checked continuously during a run.
//!
//! A node may become a voter only when it has nearly the whole log. Otherwise a cluster that loses one node while
//! another joins has no quorum that holds the acknowledged writes. Resource use must stay within [`bounds`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::bounds;
use super::client::{members, status};
use super::operator::Operator;
use conuredb::types::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// The maximum lag of a new voter, in entries: the 64 that the leader allows, plus those appended during the promotion.
const MAX_VOTER_LAG: u64 = 160;

/// The continuous invariant checker of a run.
pub struct Invariants<'a> {
    operator: &'a Operator,
    /// The maximum number of watches that one node may have.
    max_watches: usize,
    voters: RefCell<BTreeSet<NodeId>>,
    next_node: Cell<usize>,
}

impl<'a> Invariants<'a> {
    pub fn new(operator: &'a Operator, max_watches: usize) -> Invariants<'a> {
        Invariants { operator, max_watches, voters: RefCell::default(), next_node: Cell::new(0) }
    }

    /// Checks the invariants periodically until `work` completes.
    pub async fn check_while<T>(&self, work: impl Future<Output = T>) -> T {
        let checking = async {
            self.check(false).await;
            loop {
                sleep(POLL_INTERVAL).await;
                self.check(true).await;
            }
        };
        tokio::select! {
            biased;
            output = work => output,
            never = checking => never,
        }
    }

    /// Checks the resource bounds, and the lag of new voters. Without `reports_lag`, it only notes who is a voter, so
    /// that the initial voters are not checked.
    async fn check(&self, reports_lag: bool) {
        let world = &self.operator.world;
        bounds::check(self.operator, self.max_watches);
        // Query the nodes round-robin, which reaches the leader often enough.
        let names = self.operator.names();
        self.next_node.set(self.next_node.get() + 1);
        let name = &names[self.next_node.get() % names.len()];
        let Some(members) = members(world, name).await else { return };
        for member in members.into_iter().filter(|member| member.voter) {
            if !self.voters.borrow_mut().insert(member.node_id) || !reports_lag {
                continue;
            }
            let Some(voter_status) = status(world, &member.name).await else { continue };
            let Some(applied) = world.state(name).and_then(|state| state.applied()) else {
                continue;
            };
            // Skip a replacement with an empty disk, which is not the node that was promoted, and a node that has been
            // corrupted since.
            if voter_status.node_id == member.node_id
                && applied.index > voter_status.applied_index + MAX_VOTER_LAG
                && !self.operator.is_corrupted(&member.name)
            {
                let message = format!(
                    "{} became a voter with {} of {} entries applied",
                    member.name, voter_status.applied_index, applied.index
                );
                self.operator.findings.violation(world, message);
            }
        }
    }
}
