//! A disk without a page cache of its own, whose reads can be counted, held back and made to fail.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use conure_storage::storage::disk::{Disk, DiskFile, MemDisk};

#[derive(Clone, Default)]
pub struct ColdDisk {
    inner: MemDisk,
    shared: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Default)]
pub struct State {
    /// Whether reads block until `release`.
    pub is_held: bool,
    pub fails: bool,
    /// The number of reads that are blocked now, and the highest such number.
    pub blocked: usize,
    pub max_blocked: usize,
    /// The number of reads for which no read-ahead was started.
    pub unannounced: usize,
    announced: BTreeSet<u64>,
}

impl ColdDisk {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.0.lock().unwrap()
    }

    pub fn reset(&self) {
        *self.state() = State::default();
    }

    pub fn release(&self) {
        self.state().is_held = false;
        self.shared.1.notify_all();
    }
}

impl Disk for ColdDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ColdFile { inner: self.inner.open(name)?, disk: self.clone() }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.inner.sync_dir()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.inner.free_bytes()
    }

    fn locate(&self, name: &str) -> String {
        self.inner.locate(name)
    }
}

struct ColdFile {
    inner: Arc<dyn DiskFile>,
    disk: ColdDisk,
}

impl DiskFile for ColdFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.unannounced += usize::from(!state.announced.contains(&offset));
        state.blocked += 1;
        state.max_blocked = state.max_blocked.max(state.blocked);
        state = self.disk.shared.1.wait_while(state, |state| state.is_held).unwrap();
        state.blocked -= 1;
        if state.fails {
            return Err(io::Error::other("the medium has failed"));
        }
        self.inner.read_at(offset, buf)
    }

    fn try_read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        self.disk.state().announced.extend((offset..offset + len).step_by(4_096));
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.inner.allocate(len)
    }
}
