//! Client reads: linearizable, stale and historical.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::client::{status, view};
use super::super::group::{self, Keys, Observer};
use super::super::history::{Step, StepResult};
use super::super::plans;
use super::super::recorder::{Read, Recorder};
use super::super::timeline::RecordInfo;
use super::{HistoryRead, NodeRun, Workload};
use crate::features::Feature;
use conure_node::actors::messages::{Consistency, NotKept, RequestError, View};
use conuredb::types::{Key, Record};

impl Workload {
    pub(super) async fn read(&self, client: usize, node: &str) {
        let Some((group, keys)) = self.reserve_random_group() else { return };
        let step = self.random_read(&keys);
        self.read_group(&format!("c{client}"), Some(client), node, group, step).await;
        self.end_call(group);
    }

    fn random_read(&self, keys: &Keys) -> Step {
        plans::random_read(keys.slots, |bound| self.below(bound))
    }

    /// Performs a linearizable read, by read lease or read index. Returns `false` if it failed.
    pub(super) async fn read_group(
        &self,
        caller: &str,
        client: Option<usize>,
        node: &str,
        group: usize,
        step: Step,
    ) -> bool {
        let keys = self.history.borrow().groups[group].keys.clone();
        let consistency = match self.world.random.below(4) {
            0 | 1 if self.has(Feature::LeaseReads) => Consistency::Lease,
            2 => Consistency::AsOf { arrived: Instant::now() },
            _ => Consistency::Linearizable,
        };
        let invocation = self.invoke(format!("{caller} at {node}"), client, group);
        let is_as_of = matches!(consistency, Consistency::AsOf { .. });
        if is_as_of {
            // Wait, so that this read can reuse a read index that another read obtains in the meantime.
            sleep(Duration::from_millis(self.world.random.below(40))).await;
            self.findings.record_coverage("read_as_of_arrival");
        }
        let start_count = self.world.start_count(node);
        let result = view(&self.world, node, consistency).await;
        let result =
            result.and_then(|it| Ok((it.view.revision(), self.read_view(&*it.view, &keys, step)?)));
        let (revision, step_result) = match result {
            Ok(read) => read,
            Err(error) => {
                self.record_read_error(node, start_count, &error);
                return false;
            }
        };
        if consistency == Consistency::Lease && self.world.has_lease_reads(node) {
            self.findings.uses(Feature::LeaseReads);
        }
        let caller = &invocation.caller;
        // Keep the `Instant` out of the trace, because it prints differently in every process.
        let consistency = if is_as_of { "AsOf".to_owned() } else { format!("{consistency:?}") };
        self.world.trace(format_args!(
            "{caller} read {step:?} of group {group} ({consistency}): {step_result:?} at revision {revision}"
        ));
        self.record_read(invocation, Read { step, result: step_result, revision: Some(revision) });
        true
    }

    /// Reads a key or a whole group from a view.
    fn read_view(
        &self,
        view: &dyn View,
        keys: &Keys,
        step: Step,
    ) -> Result<StepResult, RequestError> {
        match step {
            Step::Get(slot) => {
                let key = keys.key(slot);
                let record = view.get(&key)?;
                Ok(StepResult::Record(record.and_then(|record| self.identify(&key, &record))))
            }
            _ => {
                let items: Vec<(Key, Record)> =
                    view.scan(&keys.range(), false, false).collect::<Result<_, _>>()?;
                Ok(group::scan_result(keys, &items, self))
            }
        }
    }

    pub(super) async fn read_stale(&self, client: usize, node: &str) {
        let (group, keys) = self.random_group_keys();
        let (step, start_count) = (self.random_read(&keys), self.world.start_count(node));
        let Some(before) = self.current_run(node).await else { return };
        let result = view(&self.world, node, Consistency::Stale { max_stale: None }).await;
        let result =
            result.and_then(|it| Ok((it.view.revision(), self.read_view(&*it.view, &keys, step)?)));
        let (revision, step_result) = match result {
            Ok(read) => read,
            Err(error) => return self.record_read_error(node, start_count, &error),
        };
        let caller = format!("c{client}, stale, at {node}");
        self.world.trace(format_args!(
            "{caller} read {step:?} of group {group}: {step_result:?} at revision {revision}"
        ));
        self.findings.checked(1);
        let is_same_run = self.current_run(node).await == Some(before);
        let connection = format!("c{client} at {node}, run {before:?}");
        let read = Read { step, result: step_result, revision: Some(revision) };
        self.record_stale_read(&connection, is_same_run, group, read);
    }

    async fn current_run(&self, node: &str) -> Option<NodeRun> {
        let start_count = self.world.start_count(node);
        Some((start_count, status(&self.world, node).await?.node_id))
    }

    /// Returns a stale view of a node's local state.
    async fn local_view(&self, node: &str) -> Option<std::sync::Arc<dyn View>> {
        let start_count = self.world.start_count(node);
        match view(&self.world, node, Consistency::Stale { max_stale: None }).await {
            Ok(read) => Some(read.view),
            Err(error) => {
                self.record_read_error(node, start_count, &error);
                None
            }
        }
    }

    /// Reads at an earlier revision, which a lagging node may not have reached yet.
    pub(super) async fn read_at_revision(&self, client: usize, node: &str) {
        let (group, keys) = self.random_group_keys();
        let (step, start_count) = (self.random_read(&keys), self.world.start_count(node));
        let revision = self.world.random.below(self.history.borrow().newest_revision + 1);
        let Some(view) = self.local_view(node).await else { return };
        let step_result = match view.at(revision) {
            Ok(historical) if historical.revision() == revision => {
                self.read_view(&*historical, &keys, step)
            }
            Err(NotKept::Future { revision: current }) if current < revision => return,
            Err(NotKept::Trimmed { oldest })
                if self.options.trims_history
                    && oldest > revision
                    && oldest == view.oldest_revision() =>
            {
                return;
            }
            Ok(other) => {
                let message = format!(
                    "{node} served revision {} for a read at revision {revision}",
                    other.revision()
                );
                return self.violation(message);
            }
            Err(reason) => {
                let message = format!("{node} failed to serve revision {revision}: {reason:?}");
                return self.violation(message);
            }
        };
        match step_result {
            Ok(step_result) => {
                let caller = format!("c{client}, historical, at {node}");
                self.world
                    .trace(format_args!("{caller} read {step:?} of group {group} at {revision}"));
                let read = Read { step, result: step_result, revision: Some(revision) };
                self.observe_read(&caller, None, group, read);
            }
            Err(error) => self.record_read_error(node, start_count, &error),
        }
    }

    /// Reads the history of a key.
    pub(super) async fn read_history(&self, client: usize, node: &str) {
        let (_, keys) = self.random_group_keys();
        let key = keys.key(self.below(keys.slots));
        let start_count = self.world.start_count(node);
        let Some(view) = self.local_view(node).await else { return };
        let mut versions = Vec::new();
        let history = match view.history(&key) {
            Ok(history) => history,
            Err(error) => return self.record_read_error(node, start_count, &error),
        };
        for version in history {
            let version = match version {
                Ok(version) => version,
                Err(error) => return self.record_read_error(node, start_count, &error),
            };
            let record =
                version.record.map(|record| RecordInfo::from_record(&key, &record)).transpose();
            match record {
                Ok(record) => versions.push((version.revision, version.kind, record)),
                Err(message) => return self.violation(message),
            }
        }
        let (caller, revision) = (format!("c{client} at {node}"), view.revision());
        self.world.trace(format_args!("{caller} read {} versions of {key}", versions.len()));
        let retained_after = view.oldest_revision();
        let read = HistoryRead { caller, key, revision, retained_after, versions };
        self.state.borrow_mut().history_reads.push(read);
    }

    pub(super) fn record_read_error(&self, node: &str, start_count: u64, error: &RequestError) {
        if let RequestError::Storage { detail } = error {
            self.world.trace(format_args!("{node} refused a read: {detail}"));
            self.findings.record_storage_error(node, start_count);
        }
    }
}
