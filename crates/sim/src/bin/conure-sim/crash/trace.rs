//! Disk call traces, which allow a power cut between any two calls without rerunning the workload.
//!
//! [`Recorder`] is a disk that forwards every call and records those that modify the disk. With each call it stores a
//! [`Promise`]: the range of states that a power cut just before that call may leave. [`Replay`] repeats the calls one
//! by one on an in-memory disk, whose copies (forks) are then crashed.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use conure_storage::storage::disk::{Disk, DiskFile, MemDisk};

/// The states that a crash may leave, as indexes into the workload's history: from `durable`, the last acknowledged
/// state, to `newest`, the state being written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    pub durable: usize,
    pub newest: usize,
}

impl Promise {
    /// Intersects two promises. If no disk call happened between them, the same crash image must satisfy both.
    fn intersect(self, other: Promise) -> Promise {
        Promise { durable: self.durable.max(other.durable), newest: self.newest.min(other.newest) }
    }
}

/// A call that changes the disk. Files are numbered in the order in which they were opened.
#[derive(Clone, Debug)]
pub enum Call {
    Open { name: String },
    Write { file: usize, offset: u64, data: Bytes },
    SetLen { file: usize, len: u64 },
    Allocate { file: usize, len: u64 },
    Sync { file: usize },
    Rename { from: String, to: String },
    Remove { name: String },
    SyncDir,
}

/// All calls of a workload, each with the promise before it, and the promise at the end.
pub struct Trace {
    pub calls: Vec<(Promise, Call)>,
    pub end: Promise,
}

/// A disk that records its modifications. Clones share the disk and the trace.
#[derive(Clone)]
pub struct Recorder {
    disk: MemDisk,
    recording: Arc<Mutex<Recording>>,
}

#[derive(Default)]
struct Recording {
    calls: Vec<(Promise, Call)>,
    files: usize,
    /// The current promise.
    promise: Promise,
    /// The intersection of all promises since the last call.
    since_call: Promise,
}

impl Recorder {
    /// Creates a recorder with an empty disk, which is state 0 of every history.
    pub fn new() -> Recorder {
        Recorder { disk: MemDisk::new(), recording: Arc::default() }
    }

    /// Sets the current promise.
    pub fn set_promise(&self, promise: Promise) {
        let mut recording = self.recording();
        recording.promise = promise;
        recording.since_call = recording.since_call.intersect(promise);
    }

    /// Returns the trace of the finished workload.
    pub fn finish(self) -> Trace {
        let mut recording = self.recording();
        Trace { calls: std::mem::take(&mut recording.calls), end: recording.since_call }
    }

    fn recording(&self) -> MutexGuard<'_, Recording> {
        self.recording.lock().expect("mutex poisoned")
    }

    fn record(&self, call: Call) {
        let mut recording = self.recording();
        let before = recording.since_call;
        recording.calls.push((before, call));
        recording.since_call = recording.promise;
    }
}

impl Disk for Recorder {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.disk.open(name)?;
        self.record(Call::Open { name: name.to_owned() });
        let number = self.recording().files;
        self.recording().files += 1;
        Ok(Arc::new(RecordedFile { disk: self.clone(), inner, number }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)?;
        self.record(Call::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)?;
        self.record(Call::Remove { name: name.to_owned() });
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()?;
        self.record(Call::SyncDir);
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }

    fn locate(&self, name: &str) -> String {
        self.disk.locate(name)
    }
}

struct RecordedFile {
    disk: Recorder,
    inner: Arc<dyn DiskFile>,
    number: usize,
}

impl DiskFile for RecordedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, data)?;
        let data = Bytes::copy_from_slice(data);
        self.disk.record(Call::Write { file: self.number, offset, data });
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()?;
        self.disk.record(Call::Sync { file: self.number });
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)?;
        self.disk.record(Call::SetLen { file: self.number, len });
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.inner.allocate(len)?;
        self.disk.record(Call::Allocate { file: self.number, len });
        Ok(())
    }
}

/// The replay of a trace.
pub struct Replay {
    disk: MemDisk,
    files: Vec<Arc<dyn DiskFile>>,
    /// The files with unsynced changes, which a power cut could lose.
    unsynced: BTreeSet<usize>,
    has_unsynced_names: bool,
}

impl Replay {
    pub fn new() -> Replay {
        Replay {
            disk: MemDisk::new(),
            files: Vec::new(),
            unsynced: BTreeSet::new(),
            has_unsynced_names: false,
        }
    }

    /// Returns a copy of the current disk, for the caller to crash.
    pub fn fork(&self) -> MemDisk {
        self.disk.fork()
    }

    /// Returns whether everything is synced, so that a power cut can leave only one image.
    pub fn is_synced(&self) -> bool {
        self.unsynced.is_empty() && !self.has_unsynced_names
    }

    /// Replays a call, which succeeded when it was recorded.
    pub fn apply(&mut self, call: &Call) -> io::Result<()> {
        match call {
            Call::Open { name } => {
                let is_new = !self.disk.list()?.contains(name);
                self.has_unsynced_names |= is_new;
                self.files.push(self.disk.open(name)?);
            }
            Call::Write { file, offset, data } => {
                self.file_for_write(*file)?.write_at(*offset, data)?;
            }
            Call::SetLen { file, len } => self.file_for_write(*file)?.set_len(*len)?,
            Call::Allocate { file, len } => self.file_for_write(*file)?.allocate(*len)?,
            Call::Sync { file } => {
                self.files[*file].sync_data()?;
                self.unsynced.remove(file);
            }
            Call::Rename { from, to } => {
                self.disk.rename(from, to)?;
                self.has_unsynced_names = true;
            }
            Call::Remove { name } => {
                self.disk.remove(name)?;
                self.has_unsynced_names = true;
            }
            Call::SyncDir => {
                self.disk.sync_dir()?;
                self.has_unsynced_names = false;
            }
        }
        Ok(())
    }

    fn file_for_write(&mut self, file: usize) -> io::Result<&dyn DiskFile> {
        self.unsynced.insert(file);
        Ok(&*self.files[file])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_reproduces_disk_and_promises() {
        let recorder = Recorder::new();
        let file = recorder.open("a").unwrap();
        recorder.set_promise(Promise { durable: 0, newest: 1 });
        file.write_at(3, b"abc").unwrap();
        file.sync_data().unwrap();
        recorder.set_promise(Promise { durable: 1, newest: 1 });
        recorder.set_promise(Promise { durable: 1, newest: 2 });
        recorder.rename("a", "b").unwrap();
        recorder.sync_dir().unwrap();
        let expected = recorder.disk.contents();
        let trace = recorder.finish();

        let promises: Vec<_> = trace.calls.iter().map(|(it, _)| (it.durable, it.newest)).collect();
        // Nothing has reached the disk before the write. After the acknowledgement, only state 1 is allowed until the
        // rename may have produced state 2.
        assert_eq!(promises, [(0, 0), (0, 0), (0, 1), (1, 1), (1, 2)]);
        assert_eq!(trace.end, Promise { durable: 1, newest: 2 });
        let mut replay = Replay::new();
        for (number, (_, call)) in trace.calls.iter().enumerate() {
            assert_eq!(replay.is_synced(), number == 0, "before {call:?}");
            replay.apply(call).unwrap();
        }
        assert!(replay.is_synced());
        assert_eq!(replay.disk.contents(), expected);
    }
}
