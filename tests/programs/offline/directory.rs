//! A fixture data directory that contains every kind of structure, for tests to corrupt.
//!
//! It has a three-level tree, a value in overflow pages, free pages and four log segments. It is built once, and every
//! test gets a copy.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use bytes::Bytes;
use conure_storage::storage::disk::{Disk, FileDisk};
use conure_storage::storage::identity::{Identity, Standing};
use conure_storage::storage::inspect::page::{Body, CellDump, Content};
use conure_storage::storage::inspect::{PageRef, StoreFile};
use conure_storage::storage::kv::{Entry, Kv, Payload};
use conure_storage::storage::log::{Log, LogEntry, LogOptions};
use conure_storage::storage::store::StoreOptions;
use conuredb::types::{ClusterId, Condition, Key, KeyRange, Lifetime, LogId, Operation};
use serde_json::Value;
use tempfile::TempDir;

pub const PAGE_BYTES: usize = 4_096;
pub const STORE_FILE: &str = "conure.db";

/// The number of keys with small values. `BIG_KEY` is not included.
pub const KEYS: u64 = 12_000;
/// The number of deleted keys, which remain as tombstones.
pub const DELETED: u64 = 500;
/// The number of entries in the records tree: the keys, the large value and the tombstones.
pub const RECORDS: u64 = KEYS + 1 + DELETED;
const BIG_KEY: &str = "big";

/// The original contents of the directory's files.
static FILES: LazyLock<BTreeMap<String, Vec<u8>>> = LazyLock::new(|| {
    let home = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(FileDisk::open(home.path()).unwrap());
    let identity = Identity {
        name: "node1".into(),
        node_id: 0xabcd,
        cluster_id: ClusterId(7),
        // The node that bootstrapped the cluster.
        standing: Standing::Founder,
        is_eventual: false,
    };
    identity.store(&disk).unwrap();
    fill_store(&disk);
    fill_log(&disk);
    drop(disk);
    let entries = fs::read_dir(home.path()).unwrap();
    let file = |path: PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap().to_owned();
        (name, fs::read(path).unwrap())
    };
    entries.map(|entry| file(entry.unwrap().path())).collect()
});

fn fill_store(disk: &Arc<dyn Disk>) {
    let mut kv = Kv::open(disk.clone(), StoreOptions::default()).unwrap();
    let mut index = 0;
    let mut apply = |kv: &mut Kv, operations: Vec<Operation>| {
        let entries = operations.into_iter().map(|operation| {
            index += 1;
            let command = conuredb::types::Command { time_ms: 0, request_id: None, operation };
            Entry { id: LogId { term: 1, index }, payload: Payload::Command(command) }
        });
        kv.apply(entries.collect()).expect("entries are applied");
        let checkpoint = kv.begin_checkpoint().unwrap().expect("something changed");
        kv.finish_checkpoint(checkpoint.write()).expect("the write should succeed");
    };
    let put = |key: &str, value: Vec<u8>| Operation::Put {
        key: Key::new(key.to_owned()).unwrap(),
        value: value.into(),
        condition: Condition::None,
        lifetime: Lifetime::Unbounded,
    };
    let keys = (0..KEYS).map(|number| put(&format!("key-{number:05}"), vec![b'v'; 100]));
    let temporary = (0..DELETED).map(|number| put(&format!("zzz-{number:05}"), vec![b'z'; 100]));
    apply(&mut kv, keys.chain(temporary).collect());
    apply(&mut kv, vec![put(BIG_KEY, vec![b'b'; 50_000])]);
    apply(&mut kv, vec![Operation::DeleteRange { range: KeyRange::prefix("zzz") }]);
}

fn log_options() -> LogOptions {
    LogOptions { segment_bytes: 64 << 10, max_payload_bytes: 4 << 10, ..LogOptions::default() }
}

fn fill_log(disk: &Arc<dyn Disk>) {
    let (log, mut writer, _) = Log::open(disk.clone(), log_options()).unwrap();
    log.save_vote(Bytes::from_static(b"vote")).unwrap();
    for first in (1..=1_500).step_by(50) {
        let entry = |index| LogEntry { id: LogId { term: 1, index }, payload: vec![7; 100].into() };
        log.append((first..first + 50).map(entry).collect()).expect("the append should succeed");
        writer.flush().expect("the flush should succeed");
    }
    writer.maintain().expect("log maintenance should succeed");
    // Append two more entries in a final flush. No later record proves that this flush completed, so corruption in
    // these entries counts as a torn tail.
    let entry = |index| LogEntry { id: LogId { term: 1, index }, payload: vec![8; 100].into() };
    log.append(vec![entry(1_501), entry(1_502)]).expect("the append should succeed");
    writer.flush().expect("the flush should succeed");
}

/// A copy of the directory, removed when dropped.
pub struct Directory {
    home: TempDir,
}

impl Directory {
    pub fn new() -> Directory {
        let home = tempfile::tempdir().unwrap();
        for (name, content) in FILES.iter() {
            fs::write(home.path().join(name), content).unwrap();
        }
        Directory { home }
    }

    pub fn path(&self) -> &Path {
        self.home.path()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.file(name)).unwrap()
    }

    /// Modifies the bytes of a file.
    pub fn change(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.read(name);
        change(&mut bytes);
        fs::write(self.file(name), bytes).unwrap();
    }

    pub fn flip(&self, name: &str, offset: usize) {
        self.change(name, |bytes| bytes[offset] ^= 0x10);
    }

    pub fn flip_page(&self, number: u64) {
        self.flip(STORE_FILE, number as usize * PAGE_BYTES + 2_000);
    }

    /// Purges the log up to this entry, as a node does.
    pub fn purge_log(&self, index: u64) {
        let disk = Arc::new(FileDisk::open(self.path()).unwrap());
        let (log, mut writer, _) = Log::open(disk, log_options()).unwrap();
        log.purge(LogId { term: 1, index }).expect("the purge should succeed");
        writer.flush().expect("the write should succeed");
    }

    /// Returns the name, contents and modification time of every file.
    pub fn state(&self) -> BTreeMap<String, (Vec<u8>, SystemTime)> {
        let entries = fs::read_dir(self.path()).unwrap();
        let file = |path: PathBuf| {
            let modified = fs::metadata(&path).and_then(|it| it.modified()).unwrap();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap().to_owned();
            (name, (fs::read(path).unwrap(), modified))
        };
        entries.map(|entry| file(entry.unwrap().path())).collect()
    }

    /// Runs `conure-db` with `arguments` on this directory.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let (command, rest) = arguments.split_first().unwrap();
        let mut program = Command::new(env!("CARGO_BIN_EXE_conure-db"));
        program.args([command, "--data-dir"]).arg(self.path()).args(rest);
        program.output().expect("the binary should start")
    }

    /// Returns the exit status and the report of `check --json`.
    pub fn check(&self) -> (i32, Value) {
        let output = self.run(&["check", "--json"]);
        let printed = text(&output);
        let object = serde_json::from_str(printed.lines().next().unwrap_or_default());
        (output.status.code().unwrap(), object.unwrap_or_else(|_| panic!("{printed}")))
    }

    /// Opens the store file with the library's decoder.
    pub fn store(&self) -> StoreFile {
        let disk = FileDisk::open_read_only(self.path()).unwrap();
        StoreFile::open(&disk).unwrap().unwrap()
    }

    /// Returns the number of the first live page for which `select` returns a value, and that value.
    pub fn find<T>(&self, select: impl Fn(PageRef, &Body) -> Option<T>) -> (u64, T) {
        let store = self.store();
        let numbers = 2..store.len_bytes() / PAGE_BYTES as u64;
        let mut pages = numbers.filter_map(|number| {
            let page = store
                .page(number)
                .expect("the page should be readable")
                .expect("the page should exist");
            let Content::Extent { reference, body: Some(body), .. } = page.content else {
                return None;
            };
            (page.is_live == Some(true))
                .then(|| select(reference, &body))
                .flatten()
                .map(|found| (number, found))
        });
        pages.next().unwrap()
    }

    /// Returns the page number and keys of a B-tree node at `level` whose keys, except perhaps the first, all start
    /// with `key-0`.
    pub fn node(&self, level: u8) -> (u64, Vec<String>) {
        self.find(|_, body| match body {
            Body::Node(node) if node.level == level && keys_have_prefix(&node.cells, "key-0") => {
                Some(node.cells.iter().map(|cell| printable_key(&cell.key)).collect())
            }
            _ => None,
        })
    }
}

fn keys_have_prefix(cells: &[CellDump], prefix: &str) -> bool {
    cells.iter().skip(1).all(|cell| cell.key.starts_with(prefix.as_bytes()))
}

pub fn printable_key(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

/// Returns the standard output and standard error of a program.
pub fn text(output: &Output) -> String {
    [&output.stdout[..], &output.stderr[..]].map(String::from_utf8_lossy).concat()
}
