//! Randomized model test of all free map operations against sets of extents.
//!
//! The model has no bitmaps, births or checkpoint intervals. A root is a set of extents, and a page is free if it is in
//! no held root and in no map.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::tests::FakeMapPages;
use super::*;

type Extents = BTreeSet<PageRef>;

/// Beyond this file size, transactions allocate only single pages.
const MAX_FILE_PAGES: u64 = 12 * GROUP_PAGES;

/// A root and its free map, as referenced by a meta page.
#[derive(Clone, Default)]
struct Checkpoint {
    txn: TxnId,
    sequence: u64,
    root: Option<PageRef>,
    end: u64,
    live: Extents,
}

struct World {
    rng: StdRng,
    disk: FakeMapPages,
    map: Freemap,
    txn: TxnId,
    live: Extents,
    /// The held roots, with one element per hold.
    held: Vec<(TxnId, Extents)>,
    snapshots: Vec<TxnId>,
    durable: Checkpoint,
    in_flight: Option<Checkpoint>,
}

impl World {
    fn new(seed: u64) -> World {
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            disk: FakeMapPages::default(),
            map: Freemap::new(),
            txn: 0,
            live: Extents::new(),
            held: Vec::new(),
            snapshots: Vec::new(),
            durable: Checkpoint { end: META_PAGES, ..Checkpoint::default() },
            in_flight: None,
        };
        world.hold();
        world
    }

    fn step(&mut self) {
        let fails = self.rng.random_ratio(1, 10);
        self.disk.fails_at.set(fails.then(|| self.disk.reads.get() + self.rng.random_range(1..3)));
        match self.rng.random_range(0..100) {
            0..50 => self.transaction(),
            50..60 => {
                self.hold();
                self.snapshots.push(self.txn);
            }
            60..70 if !self.snapshots.is_empty() => {
                let nth = self.rng.random_range(0..self.snapshots.len());
                let txn = self.snapshots.swap_remove(nth);
                self.release(txn);
            }
            70..82 if self.in_flight.is_none() => self.begin_checkpoint(),
            82..91 if self.in_flight.is_some() => self.end_checkpoint(true),
            91..94 if self.in_flight.is_some() => self.end_checkpoint(false),
            94..96 => self.crash(),
            96..100 => self.truncate_tail(),
            _ => {}
        }
        self.disk.fails_at.set(None);
        self.assert_counts();
    }

    /// Replaces some pages with new ones. Rolls back at random, or if a read fails.
    fn transaction(&mut self) {
        let txn = self.txn + 1;
        let (max_retired, claimed) = (self.rng.random_range(0..60), self.claimed());
        let retired = self.live.iter().copied().sample(&mut self.rng, max_retired);
        let mut fresh = Extents::new();
        let mut commits = self.rng.random_ratio(9, 10);
        for _ in 0..self.rng.random_range(0..60) {
            let span = self.span();
            let Ok(number) = self.map.allocate(span, &self.disk) else {
                commits = false;
                break;
            };
            let page = PageRef { number, birth: txn, span };
            assert!(page.end() <= self.map.end() && number >= META_PAGES, "{page}");
            assert!(
                !overlaps(&claimed, page) && !overlaps(&fresh, page),
                "{page} is already in use"
            );
            fresh.insert(page);
        }
        commits &= retired.iter().all(|&page| self.map.ensure_loaded(page, &self.disk).is_ok());
        if !commits {
            fresh.into_iter().for_each(|page| self.map.free(page));
            return;
        }
        self.txn = txn;
        for page in retired {
            self.live.remove(&page);
            let is_held = self.held.iter().any(|(_, root)| root.contains(&page));
            assert_eq!(self.map.retire(page, txn), !is_held, "{page}");
        }
        self.live.extend(fresh);
    }

    fn span(&mut self) -> u32 {
        match self.rng.random_range(0..200) {
            _ if self.map.end() > MAX_FILE_PAGES => 1,
            0 => self.rng.random_range(33_000..70_000),
            1..10 => self.rng.random_range(500..12_000),
            10..50 => self.rng.random_range(2..40),
            _ => 1,
        }
    }

    fn hold(&mut self) {
        self.map.hold(self.txn);
        self.held.push((self.txn, self.live.clone()));
    }

    fn release(&mut self, txn: TxnId) {
        let before = self.claimed();
        let nth = self.held.iter().position(|(held, _)| *held == txn).unwrap();
        self.held.swap_remove(nth);
        let freed: Extents = self.map.release(txn).into_iter().collect();
        assert_eq!(freed, &before - &self.claimed());
    }

    fn begin_checkpoint(&mut self) {
        if self.rng.random() {
            self.truncate_tail();
        }
        let sequence = self.durable.sequence + 1;
        let Ok(serialized) = self.map.serialize(sequence, &self.disk) else { return };
        assert_eq!(
            serialized.root.as_ref().map_or(self.map.root(), |root| Some(root.0)),
            self.map.root()
        );
        self.disk.write(&serialized);
        self.hold();
        let (txn, root, end) = (self.txn, self.map.root(), serialized.end);
        self.in_flight = Some(Checkpoint { txn, sequence, root, end, live: self.live.clone() });
    }

    fn end_checkpoint(&mut self, is_durable: bool) {
        let checkpoint = self.in_flight.take().unwrap();
        if is_durable {
            self.map.commit_serialized();
            let before = std::mem::replace(&mut self.durable, checkpoint);
            self.release(before.txn);
        } else {
            self.map.abort_serialized();
            self.release(checkpoint.txn);
        }
    }

    /// Simulates a crash. The meta page of a checkpoint in flight may or may not have reached the disk.
    fn crash(&mut self) {
        if let Some(checkpoint) = self.in_flight.take().filter(|_| self.rng.random()) {
            self.durable = checkpoint;
        }
        self.disk.fails_at.set(None);
        let Checkpoint { txn, root, end, live, .. } = self.durable.clone();
        self.map = root.map_or_else(Freemap::new, |root| self.disk.open(root, end));
        assert_eq!(self.map.end(), end);
        (self.txn, self.live) = (txn, live);
        self.held.clear();
        self.snapshots.clear();
        self.hold();
        if self.rng.random() {
            self.assert_consistent();
        }
    }

    fn truncate_tail(&mut self) {
        let loaded = self.map.load_all(&self.disk);
        let (end, tail_pages) = (self.map.end(), self.map.tail_pages());
        self.map.truncate_tail();
        assert!(end - self.map.end() <= tail_pages);
        if loaded.is_ok() {
            let end = self.map.end();
            assert!(self.map.free_runs().last().is_none_or(|run| run.0 + run.1 < end));
        }
    }

    /// Returns the extents of the held roots, the newest root and the map.
    fn claimed(&self) -> Extents {
        let held = self.held.iter().flat_map(|(_, root)| root);
        held.chain(&self.live).copied().chain(self.map.map_pages()).collect()
    }

    fn assert_counts(&self) {
        let pages =
            |extents: &Extents| extents.iter().map(|page| u64::from(page.span)).sum::<u64>();
        let claimed = self.claimed();
        assert_eq!(META_PAGES + pages(&claimed) + self.map.free_pages(), self.map.end());
        let map_pages: Extents = self.map.map_pages().collect();
        let waiting = &(&claimed - &self.live) - &map_pages;
        assert_eq!(self.map.held_extents().collect::<Extents>(), waiting);
        assert_eq!(self.map.held_pages(), pages(&waiting));
    }

    /// Asserts that every page of the file is either claimed or free, exactly once.
    fn assert_consistent(&mut self) {
        self.map.load_all(&self.disk).unwrap();
        let claimed = self.claimed();
        let extents = claimed.iter().map(|page| (page.number, u64::from(page.span)));
        let mut all: Vec<Run> = extents.chain(self.map.free_runs()).collect();
        all.sort_unstable();
        let end = all.iter().fold(META_PAGES, |at, &(start, pages)| {
            assert_eq!(at, start, "in {all:?}");
            start + pages
        });
        assert_eq!(end, self.map.end());
        let newest = self.map.newest_map_pages().chain(self.live.iter().copied());
        assert!(newest.into_iter().all(|page| self.map.is_live(page)));
        assert!(self.map.held_extents().all(|page| !self.map.is_live(page)));
    }
}

/// Returns whether `page` overlaps any of `extents`, which must be disjoint.
fn overlaps(extents: &Extents, page: PageRef) -> bool {
    let after = PageRef { number: page.end(), birth: 0, span: 0 };
    extents.range(..after).next_back().is_some_and(|last| last.end() > page.number)
}

#[test]
fn pages_are_never_double_allocated_or_leaked() {
    for seed in 0..crate::storage::tests::test_size(6, 24) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for step in 0..250 {
            world.step();
            if step % 10 == 9 {
                world.assert_consistent();
            }
        }
    }
}
