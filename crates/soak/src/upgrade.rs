//! A rolling upgrade that is spread over a run, so that faults hit every mix of the two releases.

use std::path::PathBuf;

use conure_harness::{DEFAULT_TIMEOUT, until};
use conuredb::types::NEWEST_LEVEL;
use serde_json::Value;

use crate::Failure;
use crate::findings::Findings;
use crate::fleet::Fleet;
use crate::kinds::Kind;

pub struct Upgrade {
    pub program: PathBuf,
    /// The number of nodes that still run the earlier release. They are the first ones.
    pub old_nodes: usize,
}

impl Upgrade {
    /// Upgrades the nodes that are due when a run has reached the fraction `progress` of its length.
    pub async fn advance(
        &mut self,
        fleet: &mut Fleet,
        findings: &Findings,
        progress: f64,
    ) -> Result<(), Failure> {
        let due = (progress * (fleet.count() + 2) as f64) as usize;
        while self.old_nodes > fleet.count().saturating_sub(due) {
            self.old_nodes -= 1;
            let node = self.old_nodes;
            fleet.nodes[node].terminate().await?;
            fleet.nodes[node].set_program(&self.program);
            fleet.start(node).await?;
            fleet.wait_until_healthy().await?;
            findings.log(format_args!("upgraded {}", fleet.name(node)));
        }
        Ok(())
    }

    /// Returns whether a fault would let the protocol level rise while a node cannot follow.
    pub fn forbids(&self, kind: Kind) -> bool {
        self.old_nodes == 1 && kind == Kind::MemberRemovedAndJoined
    }

    /// Upgrades the remaining nodes, and waits for the newest protocol level.
    pub async fn finish(&mut self, fleet: &mut Fleet, findings: &Findings) -> Result<(), Failure> {
        self.advance(fleet, findings, 1.0).await?;
        let url = format!("{}/status", fleet.nodes[0].url());
        let has_risen = async || {
            let status: Value = fleet.http.get_json(url.clone()).await?;
            (status["protocol_level"] == NEWEST_LEVEL).then_some(())
        };
        Ok(until("the newest protocol level", DEFAULT_TIMEOUT, has_risen).await?)
    }
}
