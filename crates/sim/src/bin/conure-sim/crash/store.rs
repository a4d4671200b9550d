//! Crash workload for the B-tree file: commits, concurrent checkpoints, pinned snapshots, compaction.
//!
//! A state of this workload is the contents of the two trees that it writes. Only a checkpoint makes a state durable,
//! so the `History` of states that a crash may leave contains only the checkpointed ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use conure_storage::knobs::{self, Knobs};
use conure_storage::storage::TreeId;
use conure_storage::storage::disk::{Disk, MemDisk};
use conure_storage::storage::store::compact::{CompactProgress, STEP_PAGES};
use conure_storage::storage::store::cursor::Bounds;
use conure_storage::storage::store::snapshot::Snapshot;
use conure_storage::storage::store::{Store, StoreOptions};
use rand::RngExt;
use rand::rngs::StdRng;

use super::images::{Failure, History, Subject};

const FILE: &str = "conure.db";
const TREES: [TreeId; 2] = [TreeId::new(0), TreeId::new(3)];

/// A cache of 64 pages, which is smaller than the trees.
pub const OPTIONS: StoreOptions = StoreOptions { cache_bytes: 256 << 10 };

const ROUNDS: usize = 8;
const COMMITS: usize = 4;
const WRITES: usize = 24;
const KEYS: u32 = 90;

/// In a third of the workloads, this round has enough extra commits that its checkpoint is synced in several chunks of
/// `CHUNK_BYTES`.
const LARGE_ROUND: usize = 1;
const LARGE_ROUND_COMMITS: usize = 16;
const CHUNK_BYTES: usize = 32 << 10;

/// The maximum number of compaction steps per round.
const MAX_STEPS: usize = 40;

type Tree = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trees([Tree; 2]);

pub struct StoreFile;

impl Subject for StoreFile {
    type State = Trees;

    fn run_workload(
        disk: Arc<dyn Disk>,
        rng: &mut StdRng,
        history: &mut History<Trees>,
    ) -> Result<(), Failure> {
        knobs::set(Knobs { checkpoint_chunk_bytes: Some(CHUNK_BYTES), ..Knobs::default() });
        // Half of the workloads allocate by region.
        knobs::change(|knobs| knobs.extra_slack_pages = if rng.random() { 128 } else { 0 });
        StoreWorkload { store: open(&disk)?, trees: Trees::default(), pinned: Vec::new(), rng }
            .run(history)
    }

    fn recover(disk: &MemDisk) -> Result<Trees, Failure> {
        let mut store = open(&(Arc::new(disk.clone()) as Arc<dyn Disk>))?;
        store.check()?;
        read(&store.snapshot())
    }

    fn write_after_recovery(disk: &MemDisk, recovered: &Trees) -> (Trees, Result<(), Failure>) {
        let mut next = recovered.clone();
        next.0[1].insert(b"gone on".to_vec(), vec![7; 9_000]);
        let write = || {
            let mut store = open(&(Arc::new(disk.clone()) as Arc<dyn Disk>))?;
            let mut txn = store.begin();
            txn.put(TREES[1], b"gone on", &[7; 9_000])?;
            txn.commit()?;
            checkpoint(&mut store)
        };
        (next, write())
    }
}

fn open(disk: &Arc<dyn Disk>) -> Result<Store, Failure> {
    Ok(Store::open(disk, FILE, OPTIONS)?)
}

fn read(snapshot: &Snapshot) -> Result<Trees, Failure> {
    let read = |tree| -> Result<Tree, Failure> {
        let entries = snapshot.range(tree, Bounds::ALL);
        let pairs = entries.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec())));
        let pairs = pairs.collect::<Result<Tree, _>>()?;
        if pairs.len() as u64 != snapshot.len(tree) {
            return Err(format!(
                "the scan returned {} entries, but the tree's length is {}",
                pairs.len(),
                snapshot.len(tree)
            )
            .into());
        }
        Ok(pairs)
    };
    Ok(Trees([read(TREES[0])?, read(TREES[1])?]))
}

fn checkpoint(store: &mut Store) -> Result<(), Failure> {
    if let Some(checkpoint) = store.begin_checkpoint()? {
        store.finish_checkpoint(checkpoint.write())?;
    }
    Ok(())
}

struct StoreWorkload<'a> {
    store: Store,
    trees: Trees,
    pinned: Vec<(Snapshot, Trees)>,
    rng: &'a mut StdRng,
}

impl StoreWorkload<'_> {
    fn run(&mut self, history: &mut History<Trees>) -> Result<(), Failure> {
        for round in 0..ROUNDS {
            let is_large = round == LARGE_ROUND && self.rng.random_ratio(1, 3);
            let extra_commits = if is_large { LARGE_ROUND_COMMITS } else { 0 };
            for _ in 0..extra_commits + self.rng.random_range(1..=COMMITS) {
                self.commit()?;
            }
            if self.rng.random_ratio(1, 3) {
                self.pinned.push((self.store.snapshot(), self.trees.clone()));
            }
            self.checkpoint(history, true)?;
            if round % 4 == 3 {
                self.shrink()?;
                self.checkpoint(history, false)?;
                self.compact(history)?;
            }
            if self.rng.random_ratio(1, 3) && !self.pinned.is_empty() {
                let (snapshot, trees) = self.pinned.remove(0);
                if read(&snapshot)? != trees {
                    return Err("a pinned snapshot changed".into());
                }
            }
        }
        self.checkpoint(history, false)
    }

    fn commit(&mut self) -> Result<(), Failure> {
        let StoreWorkload { store, trees, rng, .. } = self;
        let mut txn = store.begin();
        for _ in 0..rng.random_range(1..=WRITES) {
            let tree = usize::from(rng.random_ratio(1, 4));
            let key = key(rng.random_range(0..KEYS));
            match rng.random_range(0..20) {
                0..3 => {
                    txn.delete(TREES[tree], &key)?;
                    trees.0[tree].remove(&key);
                }
                3 => {
                    let bounds = conuredb::types::KeyRange {
                        start: key.clone().into(),
                        end: Some([&key[..], &[0xff]].concat().into()),
                    };
                    txn.delete_range(TREES[tree], bounds.clone())?;
                    trees.0[tree].retain(|key, _| !bounds.contains(key));
                }
                kind => {
                    let len = [30, 30, 300, 300, 1_500, 7_000][kind % 6];
                    let value = vec![rng.random(); rng.random_range(len / 2..len)];
                    txn.put(TREES[tree], &key, &value)?;
                    trees.0[tree].insert(key, value);
                }
            }
        }
        txn.commit()?;
        Ok(())
    }

    /// Deletes most keys, so that compaction has many pages to move.
    fn shrink(&mut self) -> Result<(), Failure> {
        let mut txn = self.store.begin();
        let keys: Vec<Vec<u8>> = self.trees.0[0].keys().cloned().collect();
        for key in keys.iter().filter(|_| self.rng.random_ratio(3, 4)) {
            txn.delete(TREES[0], key)?;
            self.trees.0[0].remove(key);
        }
        txn.commit()?;
        Ok(())
    }

    /// Takes a checkpoint. If `with_commits` is set, commits run while it is in progress.
    fn checkpoint(
        &mut self,
        history: &mut History<Trees>,
        with_commits: bool,
    ) -> Result<(), Failure> {
        let Some(checkpoint) = self.store.begin_checkpoint()? else { return Ok(()) };
        history.begin_state(self.trees.clone());
        if with_commits {
            self.commit()?;
        }
        let written = checkpoint.write();
        if with_commits {
            self.commit()?;
        }
        self.store.finish_checkpoint(written)?;
        history.mark_durable();
        Ok(())
    }

    fn compact(&mut self, history: &mut History<Trees>) -> Result<(), Failure> {
        for _ in 0..MAX_STEPS {
            // Small steps, so that commits come between them.
            match self.store.compact_step(STEP_PAGES / 8)? {
                CompactProgress::Stepped if self.rng.random_ratio(1, 4) => self.commit()?,
                CompactProgress::Stepped => {}
                CompactProgress::NeedsCheckpoint => self.checkpoint(history, true)?,
                CompactProgress::Done => break,
            }
        }
        Ok(())
    }
}

/// Returns a key. Keys share prefixes and vary in length.
fn key(nth: u32) -> Vec<u8> {
    let tail = &b"........................................"[..nth as usize * 7 % 40];
    [&format!("{:02}/{nth:04}", nth % 9).into_bytes()[..], tail].concat()
}
