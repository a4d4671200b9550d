//! The supervision of the nodes. Dead nodes are restarted, and a node that exits or rejects its disk without an injected
//! fault is a violation.
//!
//! A node with a corrupted disk replaces itself with a new incarnation; the operator only starts it. If its identity
//! is lost, it gets an empty disk and joins through its seeds under its old name.

use std::cell::Cell;

use conure_storage::storage::disk::MemDisk;
use futures_util::FutureExt;
use futures_util::future::join;
use tokio::time::{Duration, Instant, sleep};

use super::convergence::POLL_INTERVAL;
use super::{MachineState, Operator, RESTART_DELAY};
use crate::coverage::Condition;
use crate::exemptions::{FULL_DISK, LOST_IDENTITY, SUPERSEDED};

/// The time that a node may keep running without its data directory. The node checks for the directory every second,
/// and this allows for two failed checks.
const MISSING_DIRECTORY_TIMEOUT: Duration = Duration::from_millis(3_500);

/// The number of failed starts after which a machine is considered lost.
const MAX_FAILED_STARTS: u32 = 20;

impl Operator {
    /// Returns whether a node still has to be replaced after it detected corruption or lost its directory.
    pub fn awaits_repair(&self) -> bool {
        let is_deleted = |name| self.world.disks(name).iter().any(MemDisk::is_deleted);
        let is_lost = |name| self.world.has_detected_corruption(name) || is_deleted(name);
        self.names().iter().any(|name| self.is_corrupted(name) && is_lost(name))
    }

    /// Checks that a node whose directory was deleted stops in time.
    fn check_directory(&self, name: &str) {
        let disks = self.world.disks(name);
        // A disk without power fails every call with another error, so the node cannot see the deletion.
        let is_deleted =
            disks.iter().any(MemDisk::is_deleted) && disks.iter().all(MemDisk::has_power);
        let is_stalled = self.world.is_paused(name) || self.world.is_log_stalled(name);
        let is_still_running = is_deleted && self.world.is_running(name) && !is_stalled;
        let since = self.with_machine(name, |machine| {
            let since = machine.directory_missing_since.unwrap_or_else(Instant::now);
            machine.directory_missing_since = is_still_running.then_some(since);
            machine.directory_missing_since
        });
        if since.is_some_and(|since| since.elapsed() > MISSING_DIRECTORY_TIMEOUT) {
            let message = format!("{name} is still running without its data directory");
            self.findings.violation(&self.world, message);
            self.with_machine(name, |machine| machine.directory_missing_since = None);
        }
    }

    /// Checks that a node applies no older access rules than it did before, across crashes and replacements.
    pub(super) fn check_access_rules(&self, name: &str) {
        let gateway = self
            .world
            .gateway(name)
            .filter(|it| it.has_access_rules() && (it.state)().cluster_id.is_some());
        let Some(epoch) = gateway.map(|gateway| gateway.security.access().epoch) else { return };
        let before =
            self.with_machine(name, |machine| std::mem::replace(&mut machine.auth_epoch, epoch));
        if epoch < before {
            self.findings.violation(
                &self.world,
                format!("{name} went back from auth epoch {before} to {epoch}"),
            );
        }
    }

    /// Checks every machine once, and restarts or replaces nodes as needed.
    pub async fn supervise(&self) {
        self.removals.observe_faults(self);
        for name in self.names() {
            self.check_access_rules(&name);
            let fatal_error = self.world.fatal_error(&name);
            let is_corrupted = self.is_corrupted(&name);
            let start_count = self.world.start_count(&name);
            let has_read_error =
                self.world.is_running(&name) && self.findings.has_storage_error(&name, start_count);
            let has_disk_errors = self.with_machine(&name, |machine| machine.has_disk_errors);
            match &fatal_error {
                Some(reason) => {
                    self.world.trace(format_args!("{name} hit a fatal error: {reason}"))
                }
                None if has_read_error && !is_corrupted => {
                    self.world.trace(format_args!("{name} refuses reads"));
                }
                None => {
                    self.check_directory(&name);
                    self.start_if_due(&name).await;
                    continue;
                }
            }
            let reason = fatal_error.as_deref().unwrap_or("a read was refused");
            if self.is_superseded(&name, reason) {
                self.replace(&name).await;
                continue;
            }
            // A node that cannot record its removal stops.
            let is_full = self.with_machine(&name, |machine| machine.is_full);
            let lacks_space = self
                .findings
                .exempts(FULL_DISK, is_full && reason.contains("identity.new: no space"));
            if !is_corrupted && !lacks_space && (!has_disk_errors || reports_corruption(reason)) {
                let message = format!("{name} failed, and no injected fault explains it: {reason}");
                self.findings.violation(&self.world, message);
            }
            if is_corrupted && reports_corruption(reason) {
                self.check_marked_as_corrupt(&name);
            }
            // Sometimes cut the power after a disk error too, since unsynced data may be lost.
            let is_power_cut = has_disk_errors && self.world.random.below(2) == 0;
            self.take_down(&name, is_power_cut, RESTART_DELAY);
        }
    }

    /// Supervises the machines until `work` completes.
    pub async fn supervise_while<T>(&self, work: impl Future<Output = T>) -> T {
        // A start must not be interrupted, so the loop ends by itself.
        let is_done = Cell::new(false);
        let supervising = async {
            while !is_done.get() {
                self.supervise().await;
                sleep(POLL_INTERVAL).await;
            }
        };
        join(work.inspect(|_| is_done.set(true)), supervising).await.0
    }

    /// Checks that a node which exits on corruption has recorded that, so that its next start asks for a replacement.
    fn check_marked_as_corrupt(&self, name: &str) {
        let (corrupted_id, can_write) =
            self.with_machine(name, |it| (it.corrupted_id, !it.has_disk_errors && !it.is_full));
        let is_unmarked = self
            .incarnation(name)
            .is_some_and(|(id, standing)| Some(id) == corrupted_id && standing.takes_part());
        if is_unmarked && can_write {
            self.findings.violation(
                &self.world,
                format!("{name} exited on corruption without recording it"),
            );
        }
    }

    fn is_superseded(&self, name: &str, reason: &str) -> bool {
        let is_given_up = self.with_machine(name, |machine| machine.is_given_up);
        self.findings.exempts(SUPERSEDED, is_given_up && reason.contains("was superseded"))
    }

    async fn start_if_due(&self, name: &str) {
        let restart_at = self.with_machine(name, |machine| machine.restart_at);
        if restart_at.is_some_and(|restart_at| restart_at <= Instant::now())
            && !self.world.is_running(name)
        {
            self.start(name).await;
        }
    }

    /// Starts all nodes that are down.
    pub async fn start_all(&self) {
        for name in self.names() {
            self.with_machine(&name, |machine| machine.power_cut_after_calls = None);
            if !self.world.is_running(&name) {
                self.start(&name).await;
            }
        }
    }

    pub async fn start(&self, name: &str) {
        if let Some(calls) = self.with_machine(name, |machine| machine.power_cut_after_calls.take())
        {
            self.random_disk(name).cut_power_after(calls);
            self.mark_disk_errors(name);
        }
        let (voters, is_given_up) = (self.voters(), self.with_machine(name, |it| it.is_given_up));
        let running = voters.iter().filter(|voter| self.world.is_running(voter)).count();
        self.findings.meets_if(Condition::RestartedWithoutQuorum, running < voters.len() / 2);
        self.findings
            .meets_if(Condition::BackAfterGivenUp, is_given_up && self.incarnation(name).is_some());
        self.set_start_options(name);
        let options = self.node_options(name);
        let has_lease_reads = options.timing.lease_clock_drift.is_some();
        let Err(error) = Box::pin(self.world.try_start(name, options)).await else {
            self.configure_servers(name, has_lease_reads);
            self.check_access_rules(name);
            self.with_machine(name, |machine| {
                *machine = MachineState { restart_at: None, failed_starts: 0, ..*machine }
            });
            return;
        };
        self.world.trace(format_args!("{name} failed to start: {error}"));
        let is_corrupted = self.is_corrupted(name);
        let (has_disk_errors, is_full, failed) = self.with_machine(name, |machine| {
            machine.failed_starts += 1;
            (machine.has_disk_errors, machine.is_full, machine.failed_starts)
        });
        let is_corruption_error = reports_corruption(&error.to_string());
        let has_lost_identity =
            is_corruption_error && is_corrupted && self.incarnation(name).is_none();
        if self.findings.exempts(LOST_IDENTITY, has_lost_identity)
            || self.is_superseded(name, &error.to_string())
        {
            return Box::pin(self.replace(name)).await;
        } else if is_full && !is_corruption_error {
            self.free_disks(name);
        } else if !has_disk_errors || is_corruption_error || failed > MAX_FAILED_STARTS {
            let message =
                format!("{name} failed to start, and no injected fault explains it: {error}");
            self.findings.violation(&self.world, message);
            return Box::pin(self.replace(name)).await;
        }
        self.take_down(name, has_disk_errors, RESTART_DELAY);
    }
}

/// Returns whether a fatal error reports corruption. Matches on the message text, which is all that a real operator
/// has.
fn reports_corruption(reason: &str) -> bool {
    reason.contains("corrupt") || reason.contains("damaged")
}
