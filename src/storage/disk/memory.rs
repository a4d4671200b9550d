//! An in-memory disk that can lose power, fail and fill up, for simulated nodes and for tests.
//!
//! It gives exactly the guarantees of [`super`] and no more. [`MemDisk::crash`] decides what happens to unsynced data,
//! using the random generator that it is given, so a seed reproduces the result. `image.rs` specifies what a power cut
//! may do to the contents of a file, and `names.rs` what it may do to the directory.
//!
//! A crash returns a new handle and fences the old ones: every call through a disk or file handle from before the crash
//! fails. A simulated node that was killed mid-operation therefore cannot write to the disk after the node has
//! restarted.
//!
//! To test every crash point of a workload, run it once and read [`MemDisk::calls`]. Then, for every `n` below that
//! count, run it on a fresh disk after [`MemDisk::cut_power_after`]`(n)`, crash, recover and check. Use
//! [`MemDisk::contents`] and [`MemDisk::from_contents`] to get several disks with the same contents, and
//! [`MemDisk::fork`] to get several with the same unsynced changes, each to be crashed differently.
//!
//! Not modelled: holes other than those of [`DiskFile::stretch`] (a file extended in any other way counts against the
//! capacity with its full length), and the lock between processes, since the simulation decides which process runs.

mod faults;
mod file;
mod image;
mod names;
mod real_dir;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::{Rng, RngExt};

pub use self::faults::{Calls, Fault};

use self::faults::Faults;
use self::file::MemFile;
use self::image::FileImage;
use self::names::{Inode, NameChange, Names};
use self::real_dir::RealDir;
use super::{Disk, DiskFile, check_name};

/// A handle on a disk in memory; clones share the disk.
#[derive(Clone)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
    /// The power cycle that this handle belongs to. Calls through a handle from an earlier cycle fail.
    power_cycle: u64,
}

/// Selects the unsynced changes that survive a power cut.
pub enum PowerCut<'a> {
    /// None of them.
    KeepNone,
    /// All of them, as if the power failed just after a sync that was never acknowledged.
    KeepAll,
    /// Any mixture, including torn sectors, chosen by this generator.
    ByChance(&'a mut dyn Rng),
}

struct State {
    power_cycle: u64,
    names: Names,
    /// Whether the directory was deleted. Files created in it afterwards are lost as well.
    is_deleted: bool,
    capacity_bytes: Option<u64>,
    free_files: Option<u64>,
    copies_on_write: bool,
    /// An interrupted write stops at a multiple of this many bytes.
    write_unit: usize,
    /// Calls since the power came on.
    calls: u64,
    /// The number of the first call that fails because the power is off.
    power_off_at: Option<u64>,
    faults: Faults,
    real_dir: RealDir,
}

impl Default for MemDisk {
    fn default() -> MemDisk {
        MemDisk::new()
    }
}

impl MemDisk {
    /// Creates an empty disk with unlimited capacity.
    pub fn new() -> MemDisk {
        MemDisk::from_contents(BTreeMap::new())
    }

    /// Creates a disk that durably holds these files.
    pub fn from_contents(contents: BTreeMap<String, Vec<u8>>) -> MemDisk {
        let names: BTreeMap<String, Inode> = contents
            .into_iter()
            .map(|(name, content)| (name, Arc::new(Mutex::new(FileImage::durable(content)))))
            .collect();
        let state = State {
            power_cycle: 0,
            names: Names::durable(names),
            is_deleted: false,
            capacity_bytes: None,
            free_files: None,
            copies_on_write: false,
            write_unit: 1,
            calls: 0,
            power_off_at: None,
            faults: Faults::default(),
            real_dir: RealDir::default(),
        };
        MemDisk { state: Arc::new(Mutex::new(state)), power_cycle: 0 }
    }

    /// Returns an independent disk in the same state, including unsynced changes. Memory is shared copy-on-write, so a
    /// fork is cheap. Open files stay with this disk.
    pub fn fork(&self) -> MemDisk {
        let state = self.lock();
        let copy = State {
            names: state.names.fork(),
            faults: state.faults.clone(),
            real_dir: state.real_dir.fork(),
            ..*state
        };
        MemDisk { state: Arc::new(Mutex::new(copy)), power_cycle: self.power_cycle }
    }

    /// Makes interrupted writes stop only at multiples of `bytes`, instead of at any byte.
    pub fn set_write_unit(&self, bytes: usize) {
        self.lock().write_unit = bytes;
    }

    /// Returns the names of all files. Unlike a listing, this is no call that can fail or cut the power.
    pub fn file_names(&self) -> Vec<String> {
        self.lock().names.live().keys().cloned().collect()
    }

    /// Returns the contents of all files as reads currently see them.
    pub fn contents(&self) -> BTreeMap<String, Vec<u8>> {
        let state = self.lock();
        state
            .names
            .live()
            .iter()
            .map(|(name, inode)| (name.clone(), image(inode).live().to_vec()))
            .collect()
    }

    /// Cuts the power and restores it, and returns a new handle. `cut` selects the unsynced changes that survive.
    /// Planned faults are cleared, and this handle, its clones and their files are fenced.
    #[must_use = "handles from before the crash are fenced"]
    pub fn crash(&self, mut cut: PowerCut<'_>) -> MemDisk {
        let mut state = self.lock();
        state.names.crash(&mut cut);
        for inode in state.names.live().values() {
            image(inode).crash(&mut cut, state.write_unit);
        }
        state.restart();
        MemDisk { state: self.state.clone(), power_cycle: state.power_cycle }
    }

    /// Simulates a process crash: fences the old handles like [`MemDisk::crash`], but the OS survives and keeps the
    /// unsynced changes. Planned faults are cleared.
    #[must_use = "handles from before the restart are fenced"]
    pub fn restart_process(&self) -> MemDisk {
        let mut state = self.lock();
        state.restart();
        MemDisk { state: self.state.clone(), power_cycle: state.power_cycle }
    }

    /// Clears all pending faults, including a planned power cut.
    pub fn clear_faults(&self) {
        let mut state = self.lock();
        state.power_off_at = None;
        state.faults = Faults::default();
    }

    /// Deletes the directory while it is in use. Existing handles keep working, as after a lazy unmount, but
    /// [`Disk::list`] fails and so reveals the deletion. After [`MemDisk::crash`] or [`MemDisk::restart_process`] the
    /// directory is empty.
    pub fn delete_directory(&self) {
        self.lock().is_deleted = true;
    }

    /// Returns whether the directory was deleted while in use.
    pub fn is_deleted(&self) -> bool {
        self.lock().is_deleted
    }

    /// Returns false once a power cut planned by [`MemDisk::cut_power_after`] has happened.
    pub fn has_power(&self) -> bool {
        let state = self.lock();
        state.power_off_at.is_none_or(|at| state.calls < at)
    }

    /// Returns the number of calls to this disk and its files since the power came on.
    pub fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// Cuts the power after `calls` more calls: every later call fails without effect, until [`MemDisk::crash`].
    /// Replaces any earlier setting.
    pub fn cut_power_after(&self, calls: u64) {
        let mut state = self.lock();
        state.power_off_at = Some(state.calls.saturating_add(calls));
    }

    /// Makes the `nth` upcoming call of kind `calls` fail, once; 0 is the next one.
    pub fn fail(&self, calls: Calls, nth: u64, fault: Fault) {
        self.lock().faults.plan(calls, nth, fault);
    }

    /// Returns the number of planned faults that have not fired yet.
    pub fn faults_left(&self) -> usize {
        self.lock().faults.remaining()
    }

    /// Limits the total length of all files. A call that would exceed it fails with [`io::ErrorKind::StorageFull`].
    pub fn set_capacity(&self, capacity_bytes: Option<u64>) {
        self.lock().capacity_bytes = capacity_bytes;
    }

    /// Sets the result of [`Disk::free_files`]. The disk does not enforce it.
    pub fn report_free_files(&self, files: u64) {
        self.lock().free_files = Some(files);
    }

    /// Switches to copy-on-write behaviour, as in btrfs and ZFS: a write needs free space for its full length even when
    /// it overwrites existing blocks, and then frees the blocks that it replaces.
    pub fn copy_on_write(&self) {
        self.lock().copies_on_write = true;
    }

    /// Flips one bit of a file, in both its durable contents and the contents that reads return. Does nothing if the
    /// offset is past the end or the file does not exist.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u8) {
        if let Some(inode) = self.lock().names.live().get(name) {
            image(inode).flip_bit(offset, bit);
        }
    }

    /// Counts a call. Fails if the handle is fenced, the power is off or a fault is due.
    fn begin_call(&self, calls: Calls, name: &str) -> io::Result<MutexGuard<'_, State>> {
        match self.begin_call_or_fault(calls, name)? {
            (state, None) => Ok(state),
            (_, Some(fault)) => Err(fault.error(name)),
        }
    }

    /// Like [`MemDisk::begin_call`], but returns a due fault instead of failing, for calls that have a partial effect
    /// when they fail.
    fn begin_call_or_fault(
        &self,
        calls: Calls,
        name: &str,
    ) -> io::Result<(MutexGuard<'_, State>, Option<Fault>)> {
        let mut state = self.lock();
        let fenced = state.power_cycle != self.power_cycle;
        if fenced || state.power_off_at.is_some_and(|at| state.calls >= at) {
            let message = format!("{name}: the memory disk lost power");
            return Err(io::Error::new(io::ErrorKind::NotConnected, message));
        }
        state.calls += 1;
        let fault = state.faults.take_due(calls);
        Ok((state, fault))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a thread panicked while holding the memory disk's lock")
    }
}

impl Disk for MemDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        check_name(name)?;
        let mut state = self.begin_call(Calls::Names, name)?;
        let inode = match state.names.live().get(name) {
            Some(inode) => inode.clone(),
            None => {
                let inode = Inode::default();
                let change = NameChange::SetName { name: name.to_owned(), inode: inode.clone() };
                state.names.change(change);
                inode
            }
        };
        Ok(Arc::new(MemFile { disk: self.clone(), name: name.to_owned(), inode }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.begin_call(Calls::Names, "list")?;
        if state.is_deleted {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such directory"));
        }
        Ok(state.names.live().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(from)?;
        check_name(to)?;
        let mut state = self.begin_call(Calls::Names, from)?;
        let inode = state.lookup(from)?;
        state.names.change(NameChange::SetName { name: to.to_owned(), inode });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        let mut state = self.begin_call(Calls::Names, name)?;
        let inode = state.lookup(name)?;
        state.names.change(NameChange::Remove { inode });
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.begin_call(Calls::Sync, "directory")?;
        state.names.sync();
        Ok(())
    }

    #[cfg(feature = "rocksdb")]
    fn directory(&self) -> io::Result<std::path::PathBuf> {
        self.begin_call(Calls::Names, "directory")?.real_dir.path()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.begin_call(Calls::Names, "free bytes")?.free_bytes())
    }

    fn free_files(&self) -> Option<u64> {
        self.lock().free_files
    }

    fn locate(&self, name: &str) -> String {
        format!("memory:{name}")
    }
}

impl State {
    /// Starts a new power cycle: fences the old handles and clears planned faults.
    fn restart(&mut self) {
        self.calls = 0;
        self.power_off_at = None;
        self.faults = Faults::default();
        if std::mem::take(&mut self.is_deleted) {
            self.names = Names::durable(BTreeMap::new());
        }
        self.real_dir.crash();
        self.power_cycle += 1;
    }

    fn lookup(&self, name: &str) -> io::Result<Inode> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("{name}: no such file"));
        self.names.live().get(name).cloned().ok_or_else(missing)
    }

    /// Returns the free space. The caller must not hold the lock of any file.
    fn free_bytes(&self) -> u64 {
        let used_bytes =
            || self.names.live().values().map(|inode| image(inode).allocated_bytes()).sum();
        self.capacity_bytes.map_or(u64::MAX, |capacity| capacity.saturating_sub(used_bytes()))
    }
}

impl PowerCut<'_> {
    fn keeps_name_change(&mut self) -> bool {
        match self {
            PowerCut::KeepNone => false,
            PowerCut::KeepAll => true,
            PowerCut::ByChance(rng) => rng.random(),
        }
    }
}

fn image(inode: &Inode) -> MutexGuard<'_, FileImage> {
    inode.lock().expect("a thread panicked while holding a memory file's lock")
}

fn storage_full(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, format!("{name}: no space left on the memory disk"))
}
