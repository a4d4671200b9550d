//! Reasons outside Raft for which a node must not serve: no cluster has been bootstrapped for it to join, or its
//! cluster conflicts with the one its peers belong to.
//!
//! Each check sets and clears only its own reason. All requests are refused with the first, and `/readyz` reports it. The backlog
//! (`raft::replay`) withholds only some requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::actors::messages::diagnostics::Backlog;
use crate::types::ClusterId;

/// The checks that can keep a node from serving, in the order in which they are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A recovered cluster has replaced this one.
    Superseded,
    /// This node was recovered, and may not take the place of its old cluster.
    Recovery,
    /// Nodes that belong with this one serve another cluster.
    Split,
    /// This node waits for a cluster to join.
    Discovery,
    /// This empty node is restoring its backup.
    Restore,
    /// The program that embeds the node has called [`NotReadyReason::set`].
    Embedder,
}

/// The current reasons for not serving.
#[derive(Default)]
pub struct NotReadyReason {
    /// Each reason has the cluster id that it applies to.
    reasons: ArcSwap<BTreeMap<Cause, (ClusterId, String)>>,
    backlog: ArcSwap<Backlog>,
}

impl NotReadyReason {
    /// Sets a reason that applies while the node belongs to the given cluster, which may be none. Returns whether it
    /// changed.
    pub fn set(&self, cluster_id: ClusterId, reason: String) -> bool {
        self.refuse(Cause::Embedder, cluster_id, reason)
    }

    /// Undoes [`NotReadyReason::set`]. Returns whether there was such a reason.
    pub fn clear(&self) -> bool {
        self.withdraw(Cause::Embedder)
    }

    /// Returns the first reason that was set for this cluster.
    pub fn get(&self, current_cluster: ClusterId) -> Option<String> {
        let reasons = self.reasons.load();
        reasons.values().find(|(id, _)| *id == current_cluster).map(|(_, reason)| reason.clone())
    }

    pub(crate) fn has(&self, cause: Cause) -> bool {
        self.reasons.load().contains_key(&cause)
    }

    /// Sets the reason of one cause. Returns whether it changed.
    pub fn refuse(&self, cause: Cause, cluster_id: ClusterId, reason: String) -> bool {
        self.replace(cause, Some((cluster_id, reason)))
    }

    /// Clears the reason of one cause. Returns whether there was one.
    pub(crate) fn withdraw(&self, cause: Cause) -> bool {
        self.replace(cause, None)
    }

    fn replace(&self, cause: Cause, new: Option<(ClusterId, String)>) -> bool {
        let old = self.reasons.rcu(|old| {
            let mut reasons = BTreeMap::clone(old);
            reasons.remove(&cause);
            reasons.extend(new.clone().map(|new| (cause, new)));
            reasons
        });
        old.get(&cause) != new.as_ref()
    }

    pub fn backlog(&self) -> Backlog {
        **self.backlog.load()
    }

    pub(crate) fn set_backlog(&self, backlog: Backlog) {
        self.backlog.store(Arc::new(backlog));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_clears_only_its_own_reason() {
        let (reasons, cluster) = (NotReadyReason::default(), ClusterId(1));
        assert!(reasons.refuse(Cause::Recovery, cluster, "recovery".into()));
        assert!(reasons.refuse(Cause::Split, cluster, "split".into()));
        assert!(!reasons.refuse(Cause::Split, cluster, "split".into()));
        assert_eq!(reasons.get(ClusterId(2)), None);
        for (cause, reason) in [(Cause::Recovery, "recovery"), (Cause::Split, "split")] {
            assert_eq!(reasons.get(cluster).unwrap(), reason);
            assert!(reasons.withdraw(cause));
        }
        assert_eq!(reasons.get(cluster), None);
    }
}
