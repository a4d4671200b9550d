//! A simulated cloud volume around another disk, for tests and the simulator.
//!
//! It models the kernel's page cache, which is empty when a file is opened, and counts the requests that would reach the device.
//! Nothing waits: a request only advances the clock of the [`Device`].

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::device::{Device, Host, Requests};
use super::{Disk, DiskFile};
use crate::sync::Mutex;

const BLOCK_BYTES: u64 = 4_096;

/// The speed of a volume, and the memory of its machine.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct VolumeLimits {
    pub requests_per_second: u64,
    pub bytes_per_second: u64,
    /// The size of the largest file that is expected to stay cached. With 0, a file is evicted whenever it is synced.
    pub cache_bytes: u64,
}

impl Default for VolumeLimits {
    fn default() -> VolumeLimits {
        VolumeLimits {
            requests_per_second: 3_000,
            bytes_per_second: 125 << 20,
            cache_bytes: 1 << 30,
        }
    }
}

/// A disk on a simulated volume.
#[derive(Clone)]
pub struct VolumeDisk {
    disk: Arc<dyn Disk>,
    volume: Arc<Volume>,
    device: Arc<Device>,
}

struct Volume {
    limits: VolumeLimits,
    usage: Mutex<Usage>,
}

/// The work of a volume so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub requests: Requests,
    pub busy: Duration,
    /// The longest time that the requests of one call took. A flush of the log would have waited that long.
    pub longest_call: Duration,
}

struct VolumeFile {
    file: Arc<dyn DiskFile>,
    disk: VolumeDisk,
    cached: Mutex<BTreeSet<u64>>,
    modified: Mutex<BTreeSet<u64>>,
}

impl VolumeDisk {
    pub fn new(disk: Arc<dyn Disk>, limits: VolumeLimits) -> VolumeDisk {
        let volume = Arc::new(Volume { limits, usage: Mutex::default() });
        VolumeDisk { disk, device: Arc::new(Device::new(volume.clone())), volume }
    }

    /// Returns the usage that `work` causes.
    #[cfg(test)]
    pub(crate) fn measure(&self, work: impl FnOnce()) -> Usage {
        let started = self.volume.now();
        *self.volume.usage.lock() = Usage { busy: started, ..Usage::default() };
        work();
        let usage = *self.volume.usage.lock();
        Usage { busy: usage.busy - started, ..usage }
    }
}

impl Volume {
    /// Accounts for the transfer of blocks, which must ascend.
    fn transfer(&self, blocks: impl Iterator<Item = u64>) {
        let (blocks, mut usage) = (Vec::from_iter(blocks), self.usage.lock());
        let started = usage.busy;
        for run in blocks.chunk_by(|block, next| block + 1 == *next) {
            let Requests { count, bytes } =
                Requests::default().plus(run.len() as u64 * BLOCK_BYTES);
            let by_count = count as f64 / self.limits.requests_per_second as f64;
            let by_bytes = bytes as f64 / self.limits.bytes_per_second as f64;
            usage.requests = usage.requests.plus(bytes);
            usage.busy += Duration::from_secs_f64(by_count.max(by_bytes));
        }
        usage.longest_call = usage.longest_call.max(usage.busy - started);
    }
}

impl Host for Volume {
    fn now(&self) -> Duration {
        self.usage.lock().busy
    }

    fn cache_bytes(&self) -> u64 {
        self.limits.cache_bytes
    }
}

impl Disk for VolumeDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let (file, disk) = (self.disk.open(name)?, self.clone());
        Ok(Arc::new(VolumeFile {
            file,
            disk,
            cached: Mutex::default(),
            modified: Mutex::default(),
        }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn free_files(&self) -> Option<u64> {
        self.disk.free_files()
    }

    fn locate(&self, name: &str) -> String {
        self.disk.locate(name)
    }
}

impl DiskFile for VolumeFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_ahead(offset, buf.len() as u64);
        self.file.read_at(offset, buf)
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if !blocks(offset, buf.len() as u64).all(|block| self.cached.lock().contains(&block)) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.file.read_at(offset, buf)
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        let mut cached = self.cached.lock();
        self.disk.volume.transfer(blocks(offset, len).filter(|block| cached.insert(*block)));
    }

    fn write_back(&self) -> io::Result<()> {
        self.disk.volume.transfer(std::mem::take(&mut *self.modified.lock()).into_iter());
        Ok(())
    }

    fn device(&self) -> Option<&Arc<Device>> {
        Some(&self.disk.device)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        // The kernel reads a block before it overwrites a part of it.
        for edge in [offset, offset + data.len() as u64] {
            if !edge.is_multiple_of(BLOCK_BYTES) {
                self.read_ahead(edge, 1);
            }
        }
        for set in [&self.cached, &self.modified] {
            set.lock().extend(blocks(offset, data.len() as u64));
        }
        self.file.write_at(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.write_back()?;
        if self.disk.volume.limits.cache_bytes == 0 {
            self.cached.lock().clear();
        }
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn stretch(&self, len: u64) -> io::Result<()> {
        self.file.stretch(len)
    }
}

fn blocks(offset: u64, len: u64) -> Range<u64> {
    offset / BLOCK_BYTES..offset.saturating_add(len).div_ceil(BLOCK_BYTES)
}
