//! The requests of `conuresh undo`. A node streams the keys of an earlier revision, from its history or from a temporary
//! restore of the continuous backup, and the client puts back those that are missing.

use std::time::Duration;

use conuredb::types::{Condition, Expiry, Key, Lifetime, Operation, Revision};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::group::Observer;
use crate::http::Request;
use crate::http::expected::{self, with_prefix};
use crate::workload::matrix::PREFIX;
use crate::workload::{Workload, admin};

const CLIENT: usize = 200;

/// The time after which the operator interrupts the command.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Workload {
    pub(super) async fn run_undos(&self) {
        while !self.is_stopped() {
            let newest = self.history.borrow().newest_revision;
            let (node, revision) = (self.random_node(), 1 + self.world.random.below(newest.max(1)));
            if let Err(message) = self.undo(&node, revision).await {
                self.violation(format!("an undo to revision {revision} at {node}: {message}"));
            }
            sleep(self.duration_below(2_000)).await;
        }
    }

    async fn undo(&self, node: &str, revision: Revision) -> Result<(), String> {
        let is_trimmed = self.world.state(node).is_some_and(|it| it.oldest_revision() > revision);
        let request = Request::get(format!("/backups/keys?prefix={PREFIX}&revision={revision}"));
        let download = async { request.open(&self.world, node, &admin()).await?.read().await };
        let Ok(Ok(reply)) = timeout(TIMEOUT, download).await else { return Ok(()) };
        let Value::Array(mut lines) = reply.json else { return Ok(()) };
        if lines.pop().ok_or("the response is empty")?["error"].is_object() {
            return Ok(());
        }
        lines.retain(|line| line["progress"].is_null());
        let state = self.reference.state_at(revision)?;
        expected::check(&lines.into(), &expected::items(&state, PREFIX), &self.deadlines)?;
        self.findings.record_coverage(if is_trimmed {
            "undo_from_backup"
        } else {
            "undo_from_history"
        });
        for (key, record) in with_prefix(&state, PREFIX).filter(|(_, it)| it.end == Expiry::Never) {
            let (key, value) =
                (Key::new(key.clone()).expect("stored keys are valid"), record.value.clone());
            let put = Operation::Put {
                key,
                value,
                condition: Condition::Absent,
                lifetime: Lifetime::Unbounded,
            };
            if self.is_stopped() || self.send(CLIENT, node, "undo", put, None).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}
