//! Free space tracking, and the handling of a full disk.
//!
//! ```text
//!            the next checkpoint would not fit,       the log cannot be
//!            or a call finds the disk full            written even so
//!   Enough ─────────────────────────────▶ Reserve ◀──────────────────────▶ Exhausted
//!      ▲       puts are refused              │       deletes are refused too    │
//!      └─────────────────────────────────────┴──────────────────────────────────┘
//!            there is space for the checkpoint, the log and the reserve
//! ```
//!
//! The *reserve* is preallocated disk space that is released when the disk is full, so that deletes still work.
//!
//! A delete frees space only after a checkpoint, which releases tree pages and log segments. But a checkpoint first
//! extends the store's file, by an amount called its *growth*. Puts are therefore accepted only while there is space
//! for the growth in addition to the reserve. The log actor checks the free space every second, and after writing a
//! fraction of a segment. When space is scarce (`Space::is_scarce`), checkpoints are taken early and the log is kept
//! short.
//!
//! If the log actor or the storage actor finds the disk full anyway, it calls `Space::note_full`, which releases the
//! reserve, and then retries. Stale reads continue in every state. Only the leader refuses writes, before proposing them, and it
//! hands over to a voter that has space. It also refuses puts unless a quorum has space (`peer_disks`). A minority with
//! full disks does not stop the cluster; it just does not acknowledge entries that it could not log.
//!
//! A snapshot that this node receives from the leader may also use the space of the reserve. If one did not fit, the
//! disk counts as full until it does or is no longer needed.

mod history;
mod peer_disks;
mod quota;
mod store_usage;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use tokio::sync::Notify;

pub use self::quota::Quota;
pub use self::quota::is_near_quota;
use super::messages::RequestError;
use crate::metrics::Metrics;
use crate::storage::disk::Disk;
use crate::storage::error::is_full;
use crate::storage::reserve::Reserve;
use crate::types::{HistoryBounds, Operation};

/// When space is scarce, history is limited to the size of the reserve divided by this, because deletes add to history
/// before they free anything.
const HISTORY_RESERVE_DIVISOR: u64 = 4;

/// The files for which a full disk must have inodes before it accepts puts again. Otherwise the reserve would take the last one, and
/// the disk would be full again with the next log segment.
const FILES_TO_RESUME: u64 = 8;

/// The state of the disk's free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum SpaceState {
    Enough,
    /// Only the reserve's space is left, for deletes and for the writes that consensus needs.
    Reserve,
    /// The reserve is used up too.
    Exhausted,
}

/// The limits on a node's use of its disk.
#[derive(Clone, Copy, Default)]
pub struct SpaceLimits {
    pub reserve_bytes: u64,
    /// 0 means no limit.
    pub quota_bytes: u64,
    /// The history limits that the operator set explicitly.
    pub fixed_history: HistoryBounds,
}

/// The free space tracker, shared by the actors of a node.
pub struct Space {
    pub disk: Arc<dyn Disk>,
    /// Locked while files are created or removed, by actors that block on the disk anyway.
    reserve: std::sync::Mutex<Reserve>,
    reserve_bytes: u64,
    /// A [`SpaceState`].
    state: AtomicU8,
    /// Whether the state is not `Enough`, for the replica actor.
    pub is_full: Arc<AtomicBool>,
    /// The free space at the last check, excluding the reserve and the growth.
    free_bytes: AtomicU64,
    /// The number of bytes by which the next checkpoint extends the tree's file.
    growth_bytes: AtomicU64,
    /// Whether a snapshot from the leader needs more space than was free.
    is_snapshot_too_large: AtomicBool,
    fixed_history: HistoryBounds,
    pub quota: quota::Quota,
    pub peer_disks: peer_disks::PeerDisks,
    /// Notified when the state changes, so that a follower reports it at once.
    pub changed: Notify,
    pub store_usage: store_usage::SharedUsage,
    metrics: Arc<Metrics>,
}

/// Returns the disk space that is free once the reserve is allocated, whether or not it currently is. Negative if the
/// reserve would not fit.
fn spare_space(reserve: &Reserve, free_bytes: u64) -> i128 {
    let missing_bytes = if reserve.is_held() { 0 } else { reserve.len_bytes() };
    i128::from(free_bytes) - i128::from(missing_bytes)
}

impl Space {
    /// Allocates the reserve. If the disk is already full, the node starts without one.
    pub fn open(
        disk: Arc<dyn Disk>,
        limits: SpaceLimits,
        metrics: Arc<Metrics>,
    ) -> io::Result<Space> {
        let reserve_bytes = limits.reserve_bytes;
        let mut reserve = Reserve::new(disk.clone(), reserve_bytes);
        let allocated = reserve.take();
        let space = Space {
            disk,
            reserve: std::sync::Mutex::new(reserve),
            reserve_bytes,
            state: AtomicU8::new(SpaceState::Enough as u8),
            free_bytes: AtomicU64::new(u64::MAX),
            growth_bytes: AtomicU64::new(0),
            is_snapshot_too_large: AtomicBool::new(false),
            fixed_history: limits.fixed_history,
            quota: Quota::new(limits.quota_bytes),
            peer_disks: Default::default(),
            is_full: Arc::default(),
            changed: Notify::new(),
            store_usage: Default::default(),
            metrics,
        };
        match allocated {
            Err(error) if is_full(&error) => {
                space.note_full(&error);
            }
            result => result?,
        }
        Ok(space)
    }

    /// Returns whether the disk is full, apart from the reserve.
    pub fn is_full(&self) -> bool {
        self.state() != SpaceState::Enough
    }

    pub fn state(&self) -> SpaceState {
        let state = self.state.load(Ordering::Acquire);
        let states = [SpaceState::Enough, SpaceState::Reserve, SpaceState::Exhausted];
        states
            .into_iter()
            .find(|candidate| *candidate as u8 == state)
            .expect("only valid states are stored")
    }

    /// Returns the free space beyond the reserve and the next checkpoint's growth, or 0 if the disk is full.
    pub fn free_bytes(&self) -> u64 {
        match self.state() {
            SpaceState::Enough => self.free_bytes.load(Ordering::Relaxed),
            SpaceState::Reserve | SpaceState::Exhausted => 0,
        }
    }

    /// Returns whether the store must not trade space for fewer requests, which may enlarge its file by a sixth.
    pub(crate) fn is_low_for_store(&self) -> bool {
        self.is_scarce() || self.free_bytes() < self.store_usage.get().file_bytes / 2
    }

    /// Returns the free space that the file system reports now, or 0 if it reports none.
    pub fn disk_free_bytes(&self) -> u64 {
        self.disk.free_bytes().unwrap_or(0)
    }

    /// Records whether a snapshot has not fitted. The reserve is not allocated again while that holds.
    pub(crate) fn set_snapshot_too_large(&self, is_too_large: bool) {
        self.is_snapshot_too_large.store(is_too_large, Ordering::Release);
    }

    fn set_state(&self, state: SpaceState) {
        self.state.store(state as u8, Ordering::Release);
        self.is_full.store(state != SpaceState::Enough, Ordering::Release);
        self.changed.notify_one();
        self.metrics.storage_full.set(u64::from(state != SpaceState::Enough));
    }

    /// Returns the error with which the leader must refuse `operation` now, if any. etcd's NOSPACE alarm refuses the
    /// same writes as a full disk.
    pub fn refuses(&self, operation: &Operation, has_alarm: bool) -> Option<RequestError> {
        let detail = match self.state() {
            SpaceState::Enough if !has_alarm => {
                return self
                    .quota
                    .refusal(operation)
                    .or_else(|| self.peer_disks.refusal(operation));
            }
            SpaceState::Enough | SpaceState::Reserve if !operation.grows_state() => return None,
            SpaceState::Enough => {
                "the NOSPACE alarm is active; reads and deletes still work; clear it with `etcdctl alarm disarm`"
            }
            SpaceState::Reserve => {
                "the disk is full: reads and deletes still work; delete keys, or free space on the leader's disk"
            }
            SpaceState::Exhausted => {
                "the disk is full: the space reserved for deletes is also exhausted; reads still work; \
                 free space on the leader's disk"
            }
        };
        Some(RequestError::StorageFull { detail: detail.into() })
    }

    /// Records that a call found the disk full, and releases the reserve. Returns whether that freed space, so that the
    /// call can be retried immediately.
    pub(crate) fn note_full(&self, error: &dyn std::fmt::Display) -> bool {
        let mut reserve = self.lock();
        if self.state() == SpaceState::Enough {
            self.refuse_puts(&reserve, error);
        }
        reserve.release().unwrap_or_else(|error| {
            log::error!("failed to release the reserved disk space: {error}");
            false
        })
    }

    /// Records that the log cannot be written even after the reserve was released.
    pub(crate) fn note_exhausted(&self, error: &dyn std::fmt::Display) {
        if self.state() != SpaceState::Exhausted {
            self.set_state(SpaceState::Exhausted);
            log::error!(
                "the disk is full and the reserved space is exhausted: {error}. This node cannot acknowledge \
                 any write, including deletes, until space is freed. If the other members continue without it, \
                 it serves only stale reads"
            );
        }
    }

    /// Records a successful log write.
    pub(crate) fn note_written(&self) {
        if self.state() == SpaceState::Exhausted {
            self.set_state(SpaceState::Reserve);
            log::info!("log writes resumed: deletes are accepted again");
        }
    }

    /// Records by how much the next checkpoint will extend the tree's file. The storage actor calls this.
    pub(crate) fn note_growth(&self, growth_bytes: u64) {
        self.growth_bytes.store(growth_bytes, Ordering::Release);
    }

    /// Returns whether the free space beyond the reserve and the growth is less than the size of the reserve.
    /// Checkpoints should then be taken early and the log kept short.
    pub(crate) fn is_scarce(&self) -> bool {
        self.free_bytes() < self.reserve_bytes
    }

    /// Returns whether the store can grow by `bytes` without making space scarce. It asks the disk, because work that no client paces
    /// can fill one between two checks.
    pub(crate) fn can_spare(&self, bytes: u64) -> bool {
        let needed_bytes = self.growth_bytes.load(Ordering::Acquire) + self.reserve_bytes + bytes;
        !self.is_full() && self.disk_free_bytes() >= needed_bytes
    }

    /// Returns the limit on dirty pages, which applies only while the disk is full.
    pub(crate) fn max_dirty_bytes(&self) -> u64 {
        match self.state() {
            SpaceState::Enough => u64::MAX,
            SpaceState::Reserve | SpaceState::Exhausted => self.reserve_bytes,
        }
    }

    /// Returns whether the disk is full and shrinking the tree's file by `reclaimable_bytes` would resolve that.
    pub(crate) fn would_suffice(&self, reclaimable_bytes: u64) -> bool {
        let reserve = self.lock();
        let spare_bytes =
            self.disk.free_bytes().map(|free_bytes| spare_space(&reserve, free_bytes));
        self.state() != SpaceState::Enough
            && spare_bytes.is_ok_and(|spare| {
                spare + i128::from(reclaimable_bytes) >= self.bytes_to_resume(&reserve)
            })
    }

    /// Checks the disk's free space, and updates whether puts are accepted and whether space is scarce.
    pub fn check(&self) {
        self.quota.log_changes();
        let mut reserve = self.lock();
        let free_bytes = match self.disk.free_bytes() {
            Ok(free_bytes) => free_bytes,
            Err(error) => return log::error!("failed to determine the free disk space: {error}"),
        };
        let spare_bytes = spare_space(&reserve, free_bytes);
        let growth_bytes = i128::from(self.growth_bytes.load(Ordering::Acquire));
        let usable_bytes = u64::try_from(spare_bytes - growth_bytes).unwrap_or(0);
        self.free_bytes.store(usable_bytes, Ordering::Relaxed);
        if self.state() == SpaceState::Enough {
            if spare_bytes < growth_bytes {
                let file = self.disk.locate(crate::storage::kv::FILE);
                self.refuse_puts(
                    &reserve,
                    &format_args!(
                        "{free_bytes} bytes are free, but the next checkpoint must extend {file} by {growth_bytes} bytes"
                    ),
                );
            }
            return;
        }
        if spare_bytes < self.bytes_to_resume(&reserve)
            || self.is_snapshot_too_large.load(Ordering::Acquire)
            || self.lacks_inodes()
        {
            return;
        }
        match reserve.take() {
            Ok(()) => {
                self.set_state(SpaceState::Enough);
                log::info!("disk space is available again: accepting all writes");
            }
            // Another writer used the space first.
            Err(error) if is_full(&error) => {}
            Err(error) => log::error!("failed to reserve disk space: {error}"),
        }
    }

    /// Returns the free space beyond the reserve that is needed to accept puts again: the growth, plus half a log
    /// segment (a quarter of the reserve) so that the disk is not full again at once. A whole segment is not required,
    /// because the log has usually preallocated its next one.
    fn bytes_to_resume(&self, reserve: &Reserve) -> i128 {
        i128::from(self.growth_bytes.load(Ordering::Acquire)) + i128::from(reserve.len_bytes() / 4)
    }

    fn lacks_inodes(&self) -> bool {
        self.disk.free_files().is_some_and(|files| files < FILES_TO_RESUME)
    }

    fn refuse_puts(&self, reserve: &Reserve, reason: &dyn std::fmt::Display) {
        let inodes = if self.lacks_inodes() { "; it has no inodes left (see `df -i`)" } else { "" };
        self.set_state(SpaceState::Reserve);
        log::error!(
            "the disk is full: {reason}{inodes}. While this node is the leader, puts are refused with storage_full, \
             and deletes use {} bytes of reserved space. Delete keys or free disk space; \
             puts then resume automatically",
            reserve.len_bytes()
        );
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Reserve> {
        self.reserve.lock().expect("a thread panicked while it held the reserve lock")
    }
}
