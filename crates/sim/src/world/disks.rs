//! The disks of a machine, and lasting conditions of a node's storage.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::node::NextStart;
use conure_storage::storage::disk::{Disk, MemDisk, SplitDisk, VolumeDisk, VolumeLimits};
use conure_storage::storage::encryption::{BLOCK_BYTES, Keyring, Rekey};
use tokio::time::{Instant, sleep, sleep_until};

use super::World;

impl World {
    /// Puts the nodes that start from now on on simulated volumes.
    pub fn use_volumes(&self, limits: VolumeLimits) {
        self.trace(format_args!("{limits:?}"));
        self.volume.replace(Some(limits));
    }

    /// Gives a stopped machine empty disks.
    pub fn lose_disk(&self, name: &str) {
        self.trace(format_args!("lose the disk of {name}"));
        if let Some(machine) = self.machines.borrow_mut().get_mut(name) {
            machine.disk = MemDisk::new();
            machine.log_disk = machine.log_disk.as_ref().map(|_| MemDisk::new());
        }
    }

    /// Replaces the disk of a stopped machine with an older copy.
    pub fn roll_back_disk(&self, name: &str, copy: MemDisk) {
        self.trace(format_args!("roll back the disk of {name} to an older copy"));
        if let Some(machine) = self.machines.borrow_mut().get_mut(name) {
            machine.disk = copy;
        }
    }

    /// Copies the disks of a machine at one instant, as its hypervisor would.
    pub fn snapshot_disks(&self, name: &str) -> Vec<MemDisk> {
        self.trace(format_args!("take a snapshot of the disks of {name}"));
        self.disks(name).iter().map(MemDisk::fork).collect()
    }

    /// Gives a stopped machine the disks of a snapshot, which may lack what was not synced.
    pub fn revert_disks(&self, name: &str, disks: Vec<MemDisk>) {
        self.trace(format_args!("give {name} the disks of a snapshot"));
        let mut disks = disks.into_iter();
        if let (Some(machine), Some(disk)) =
            (self.machines.borrow_mut().get_mut(name), disks.next())
        {
            (machine.disk, machine.log_disk) = (disk, disks.next());
        }
        self.crash(name);
    }

    /// Returns the disk of a machine's store.
    pub fn disk(&self, name: &str) -> Option<MemDisk> {
        self.machines.borrow().get(name).map(|machine| machine.disk.clone())
    }

    /// Returns the one or two disks of a machine. The first has the store, and the last has the log.
    pub(crate) fn disks(&self, name: &str) -> Vec<MemDisk> {
        let log_disk = self.machines.borrow().get(name).and_then(|it| it.log_disk.clone());
        self.disk(name).into_iter().chain(log_disk).collect()
    }

    /// Gives a new machine a second disk, for its log.
    pub fn add_log_disk(&self, name: &str) {
        if let Some(machine) = self.machines.borrow_mut().get_mut(name) {
            machine.log_disk = Some(MemDisk::new());
        }
    }

    /// Opens the files of a stopped machine with its keys, and completes any rotation.
    pub(crate) fn open_files(&self, name: &str) -> io::Result<Arc<dyn Disk>> {
        let (disks, keys) = (self.disks(name), self.keys(name));
        if !keys.is_configured() {
            return join_disks(disks, *self.volume.borrow());
        }
        disks.iter().for_each(|disk| disk.set_write_unit(BLOCK_BYTES));
        Rekey::plan(join_disks(disks, *self.volume.borrow())?, &keys)?.run()
    }

    /// Opens a copy of the files of a machine, without its pending faults.
    pub(crate) fn copy_files(&self, name: &str) -> io::Result<Arc<dyn Disk>> {
        let copies = self.disks(name).iter().map(|disk| disk.fork().restart_process()).collect();
        Ok(Rekey::plan(join_disks(copies, None)?, &self.keys(name))?.reader())
    }

    fn keys(&self, name: &str) -> Keyring {
        self.start_options
            .borrow()
            .get(name)
            .map(|it| it.protection.keys.clone())
            .unwrap_or_default()
    }

    /// Limits the free space on each disk of a machine. `None` removes the limit.
    pub fn set_free_space(&self, name: &str, free_bytes: Option<u64>) {
        self.trace(format_args!("free space on {name}: {free_bytes:?}"));
        self.disks(name).iter().for_each(|disk| limit_free_space(disk, free_bytes));
    }

    /// Lets the disks of `names` complete their work only once per `fsync`. Returns at `until`.
    pub async fn slow_down_disks(
        &self,
        names: &[impl AsRef<str>],
        fsync: Duration,
        until: Instant,
    ) {
        while Instant::now() < until {
            names.iter().for_each(|name| self.set_paused(name.as_ref(), true));
            sleep_until(until.min(Instant::now() + fsync)).await;
            names.iter().for_each(|name| self.set_paused(name.as_ref(), false));
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Keeps a running node from applying entries for a while. Its log continues, as on a disk of its own.
    pub fn stall_store(&self, name: &str, until: Instant) {
        self.with_node(name, |node| node.suspend_store(until));
    }

    /// Keeps a running node from writing its log for a while. Its store continues, as on a disk of its own.
    pub fn stall_log(&self, name: &str, until: Instant) {
        self.with_node(name, |node| node.suspend_log(until));
        self.with_running(name, |running| {
            running.log_stalled_until = running.log_stalled_until.max(Some(until));
        });
    }

    pub(crate) fn is_log_stalled(&self, name: &str) -> bool {
        self.with_running(name, |running| running.log_stalled_until).flatten()
            > Some(Instant::now())
    }

    /// Sets what a node finds when it reads its settings again, from its next start on.
    pub fn set_next_start(&self, name: &str, next: Result<NextStart, String>) {
        self.change_start_options(name, |start| {
            start.start_check = Some(Arc::new(move |_| Box::pin(std::future::ready(next.clone()))));
        });
    }

    /// Sets the size quota of a running node.
    pub fn set_quota(&self, name: &str, quota_bytes: u64) {
        self.with_node(name, |node| node.set_quota(quota_bytes));
    }
}

pub(crate) fn limit_free_space(disk: &MemDisk, free_bytes: Option<u64>) {
    let used_bytes = || disk.contents().values().map(|file| file.len() as u64).sum::<u64>();
    disk.set_capacity(free_bytes.map(|free_bytes| used_bytes() + free_bytes));
}

fn join_disks(disks: Vec<MemDisk>, volume: Option<VolumeLimits>) -> io::Result<Arc<dyn Disk>> {
    let disks = disks.into_iter().map(|disk| match volume {
        Some(limits) => Arc::new(VolumeDisk::new(Arc::new(disk), limits)),
        None => Arc::new(disk) as Arc<dyn Disk>,
    });
    let joined = disks.reduce(|store, log| Arc::new(SplitDisk::new(store, log)));
    joined.ok_or_else(|| io::Error::other("no such machine"))
}
