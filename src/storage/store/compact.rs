//! File compaction: shrinks the file, online, after the data has shrunk.
//!
//! Deletes leave two kinds of waste: half-empty leaves, and free pages throughout the file, of which only those at the
//! end can be truncated. A compaction walks all trees in key order, merges sparse leaves, and relocates the pages
//! beyond a *target*, the number of pages that the live data should fit into (`compact/walk.rs`). Checkpoints then
//! truncate the tail.
//!
//! The caller drives it in small steps ([`Store::compact_step`]). Each step is an ordinary commit of bounded size that
//! only relocates data, so readers, snapshots and other commits are unaffected, and a crash needs no repair. Between
//! steps the position of the walk is a key, which stays valid whatever is written meanwhile.
//!
//! The pages that a step replaces belong to the durable root until the next checkpoint, so they are not free before
//! then. A compaction therefore waits for the caller to run a checkpoint in three cases: when no page low enough in the
//! file is free, when it has rewritten many pages (dirty pages use memory), and at the end of a *pass* over all trees.
//!
//! The first pass mostly merges and the second mostly relocates. More passes follow if concurrent writes undid too
//! much. The compaction finishes when the file is near the target, or when a pass gained little, as happens when a
//! snapshot holds the old pages or no run of free pages is long enough for the remaining large values. No new
//! compaction is triggered until the store has changed enough ([`Store::wants_compaction`]).
//!
//! # Limitations
//!
//! * Branches are merged only when they are underfull, and leaves with different parents are not merged.
//! * No compaction is triggered by removals from before the store was last opened, or by removals offset by inserts
//!   into the same tree, although the leaves that they affected stay sparse.

mod walk;

use std::sync::atomic::Ordering;

use crate::knobs;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::TxnId;
use crate::storage::store::root::{Root, TREES, TreeId};
use crate::storage::store::{Store, TRUNCATION_THRESHOLD_PAGES};
use walk::{Limits, Walk};

/// Approximate number of pages that a step reads or creates: a few tenths of a millisecond if they are cached.
pub const STEP_PAGES: u32 = 64;

/// Files up to this size (8 MiB) are too small to be worth compacting.
const SMALL_FILE_PAGES: u64 = 2_048;

/// Pages rewritten before a checkpoint is required (16 MiB). They stay in memory until then.
const WAIT_AFTER_PAGES: u64 = 4_096;

/// A wait for a checkpoint to free pages counts as useless if the walk is blocked again before it has written this many
/// pages.
const MIN_USEFUL_WAIT_PAGES: u64 = 16;

/// Slack in the target: `SLACK_PAGES` for the free map and for the paths that the steps copy, plus `1 / SLACK_DIVISOR`
/// of the live pages.
const SLACK_PAGES: u64 = 32;
const SLACK_DIVISOR: u64 = 256;

/// A file is near enough to the target if it exceeds its live pages by at most `1 / TOLERANCE_DIVISOR` or by at most
/// `TOLERANCE_PAGES`.
const TOLERANCE_DIVISOR: u64 = 32;
const TOLERANCE_PAGES: u64 = 64;

/// A pass gained little if it reduced the sum of file pages and live pages by less than `1 / MIN_GAIN_DIVISOR`.
const MIN_GAIN_DIVISOR: u64 = 32;

/// Checkpoints needed to truncate the tail, including those that move the free map out of it.
const MAX_TRUNCATION_CHECKPOINTS: u32 = 3;

/// Scales a threshold down to the size of a simulated store.
pub(super) fn scaled(pages: u64) -> u64 {
    pages >> knobs::get().compaction_shift
}

/// The outcome of a compaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactProgress {
    /// A step was performed and more remain; the caller may run them at any time.
    Stepped,
    /// No progress is possible until the next checkpoint has finished.
    NeedsCheckpoint,
    /// The compaction has finished; another step would begin a new one.
    Done,
}

/// A compaction in progress.
pub struct Compaction {
    /// The position at which the walk resumes; `None` at the end of a pass.
    position: Option<(TreeId, Vec<u8>)>,
    /// See [`Limits::target`].
    target: u64,
    /// See [`Limits::ceiling`].
    ceiling: u64,
    awaited_checkpoint: Option<Wait>,
    /// Whether the previous wait for a checkpoint was caused by a lack of free pages.
    was_blocked: bool,
    /// Whether to wait again when there are no free pages.
    waits_for_space: bool,
    /// Pages written since the last wait, and in this pass.
    written_pages: u64,
    pass_written_pages: u64,
    /// The store's size at the start of this pass. `None` in the first pass, which mostly merges and so is not required
    /// to show a gain.
    size_at_pass_start: Option<FileSize>,
    truncation_checkpoints: u32,
}

/// The checkpoint that a compaction waits for.
#[derive(Clone, Copy, Debug)]
enum Wait {
    /// A checkpoint that includes this transaction.
    Txn(TxnId),
    /// A checkpoint with a sequence number above this one.
    SequenceAbove(u64),
}

/// The length of the file without its free tail, and the number of live pages in it.
#[derive(Clone, Copy)]
struct FileSize {
    file_pages: u64,
    live_pages: u64,
}

/// Changes to the store since its last compaction, which decide when the next one is due.
#[derive(Debug, Default)]
pub struct CompactionTrigger {
    /// The minimum number of free pages from the end of the last compaction on. That many are assumed not to be
    /// reclaimable.
    free_pages: u64,
    /// The estimated number of pages that writes replace between two checkpoints. Each checkpoint frees that many, but
    /// they are reused before the next one, so they do not count as waste.
    turnover_pages: u64,
    /// The peak entry count of each tree since the last compaction.
    peak_entries: [u64; TREES],
    /// The peak number of live pages since the last compaction.
    peak_live_pages: u64,
    /// The checkpoint that must precede the next compaction.
    first_wait: Option<Wait>,
    /// Whether the disk has no space for the file to grow.
    must_not_grow: bool,
    /// Whether a checkpoint left a hole in the file. A write to those free pages may find the disk full.
    pub has_hole: bool,
}

impl CompactionTrigger {
    /// Records the sizes of the trees before a commit.
    pub(crate) fn record_commit(&mut self, before: &Root) {
        for (peak, tree) in self.peak_entries.iter_mut().zip(&before.trees) {
            *peak = tree.len.max(*peak);
        }
    }

    pub(super) fn record_live_pages(&mut self, pages: u64) {
        self.peak_live_pages = self.peak_live_pages.max(pages);
    }

    /// Returns the total number of entries by which the trees shrank. A tree has not shrunk if it gains at one end what
    /// it loses at the other, as a history does, or if its gaps were refilled.
    fn shrunk_entries(&self, now: &Root) -> u64 {
        let trees = self.peak_entries.iter().zip(&now.trees);
        trees.map(|(peak, tree)| peak.saturating_sub(tree.len)).sum()
    }

    /// Records a checkpoint that wrote `written_pages`, freed `freed_pages` and left `free_pages` free.
    pub(crate) fn record_checkpoint(
        &mut self,
        written_pages: u64,
        freed_pages: u64,
        free_pages: u64,
    ) {
        // If pages that the last compaction left free have since been reused, lower the baseline, so that they count
        // as reclaimable once they are freed again.
        self.free_pages = self.free_pages.min(free_pages);
        // Estimate the turnover as the smaller of the written and the freed pages, because a delete frees much and
        // writes little. Let the estimate decay gradually, because the last checkpoint before an idle period may be
        // small.
        let decayed = self.turnover_pages - self.turnover_pages / 4;
        self.turnover_pages = written_pages.min(freed_pages).max(decayed);
    }
}

impl Store {
    /// Returns whether a compaction should start. That is the case if:
    ///
    /// * a quarter of the file is free and will not be needed again soon,
    /// * the trees have shrunk by a quarter of their remaining entries since the last compaction, or
    /// * the file has a hole or a branch with a single child, which a compaction repairs.
    ///
    /// The first two conditions apply only to files larger than `SMALL_FILE_PAGES`.
    pub fn wants_compaction(&self) -> bool {
        let trigger = &self.compaction_trigger;
        let file_pages = self.freemap().end();
        let free_pages = self.freemap().free_pages().saturating_sub(trigger.turnover_pages);
        let is_sparse =
            free_pages > file_pages / 4 && free_pages > trigger.free_pages + file_pages / 8;
        trigger.has_hole
            || self.needs_repair()
            || file_pages > scaled(SMALL_FILE_PAGES) && (is_sparse || self.has_lost_entries())
    }

    /// Returns whether the free pages may merely be those that a burst of overwrites has left, and that the next would need again.
    /// It needs up to two more copies of the data: for the durable root, and for a checkpoint in flight.
    pub(crate) fn can_compaction_wait(&self) -> bool {
        let (trigger, live_pages) = (&self.compaction_trigger, self.freemap().live_pages());
        let has_shrunk = self.has_lost_entries() || live_pages < trigger.peak_live_pages / 4 * 3;
        !(trigger.has_hole || self.needs_repair() || self.is_space_low || has_shrunk)
            && self.freemap().end() < 3 * live_pages
    }

    fn has_lost_entries(&self) -> bool {
        self.compaction_trigger.shrunk_entries(&self.root()) > self.root().entries() / 4
    }

    /// Returns whether a branch with a single child was read since the last compaction.
    pub(crate) fn needs_repair(&self) -> bool {
        self.pager.has_read_single_child.load(Ordering::Relaxed)
    }

    /// Returns whether enough pages were freed since the last compaction to make truncation worthwhile.
    pub fn can_compact(&self) -> bool {
        self.freemap().free_pages()
            > self.compaction_trigger.free_pages + scaled(TRUNCATION_THRESHOLD_PAGES)
    }

    /// Sets whether compactions must work without growing the file, as on a full disk.
    pub fn confine_compaction(&mut self, must_not_grow: bool) {
        self.compaction_trigger.must_not_grow = must_not_grow;
    }

    /// Returns whether a compaction is in progress.
    pub fn is_compacting(&self) -> bool {
        self.compaction.is_some()
    }

    /// Makes the next step begin a new compaction, which first waits for the pages that commits have replaced so far.
    pub(crate) fn restart_compaction(&mut self) {
        self.compaction = None;
        self.compaction_trigger.first_wait = Some(Wait::Txn(self.root().txn));
    }

    /// Runs the next step of the compaction, starting one if none is in progress. A step is at most one commit of about
    /// `budget_pages`. An error rolls back the step and aborts the compaction.
    pub fn compact_step(&mut self, budget_pages: u32) -> Result<CompactProgress, StorageError> {
        let result = match self.compaction.take() {
            Some(compaction) => self.advance(compaction, budget_pages),
            None if !self.is_wait_over(self.compaction_trigger.first_wait) => {
                Ok(CompactProgress::NeedsCheckpoint)
            }
            None => {
                self.compaction_trigger.peak_entries = [0; TREES];
                self.compaction_trigger.peak_live_pages = 0;
                self.compaction_trigger.has_hole = false;
                self.begin_pass(None).and_then(|compaction| self.advance(compaction, budget_pages))
            }
        };
        if !matches!(result, Ok(CompactProgress::Stepped | CompactProgress::NeedsCheckpoint)) {
            self.compaction_trigger.free_pages = self.freemap().free_pages();
            self.pager.has_read_single_child.store(false, Ordering::Relaxed);
        }
        result
    }

    fn advance(
        &mut self,
        mut compaction: Compaction,
        budget_pages: u32,
    ) -> Result<CompactProgress, StorageError> {
        let progress = if !self.is_wait_over(compaction.awaited_checkpoint) {
            CompactProgress::NeedsCheckpoint
        } else {
            if compaction.awaited_checkpoint.take().is_some() {
                // The checkpoint may have freed pages that the allocator's sweep has already passed.
                self.draft.freemap.restart_sweep();
            }
            match compaction.position.take() {
                Some((tree, from)) => self.walk(&mut compaction, tree, from, budget_pages)?,
                None => self.end_pass(&mut compaction)?,
            }
        };
        if progress != CompactProgress::Done {
            self.compaction = Some(compaction);
        }
        Ok(progress)
    }

    fn is_wait_over(&self, wait: Option<Wait>) -> bool {
        match wait {
            None => true,
            Some(Wait::Txn(txn)) => self.durable.root.txn >= txn,
            Some(Wait::SequenceAbove(sequence)) => self.durable.sequence > sequence,
        }
    }

    fn begin_pass(
        &mut self,
        size_at_pass_start: Option<FileSize>,
    ) -> Result<Compaction, StorageError> {
        self.draft.freemap.restart_sweep();
        let live = self.file_size()?.live_pages;
        let end = self.freemap().end();
        Ok(Compaction {
            position: Some((TreeId::new(0), Vec::new())),
            target: live + live / SLACK_DIVISOR + SLACK_PAGES,
            // Let the file grow a little: merged leaves need space while the durable root still holds the old ones.
            ceiling: end + end / 8 + SLACK_PAGES,
            awaited_checkpoint: None,
            was_blocked: false,
            waits_for_space: true,
            written_pages: 0,
            pass_written_pages: 0,
            size_at_pass_start,
            truncation_checkpoints: 0,
        })
    }

    fn file_size(&mut self) -> Result<FileSize, StorageError> {
        // Free the pages of roots that were unpinned since the last checkpoint.
        self.release_unpinned();
        self.load_tail()?;
        let space = self.freemap();
        let live_pages = space.live_pages();
        Ok(FileSize { file_pages: space.end() - space.tail_pages(), live_pages })
    }

    /// Advances the walk by one commit.
    fn walk(
        &mut self,
        compaction: &mut Compaction,
        mut tree: TreeId,
        mut from: Vec<u8>,
        budget_pages: u32,
    ) -> Result<CompactProgress, StorageError> {
        let mut walk = Walk::new(Limits {
            target: compaction.target,
            ceiling: match self.compaction_trigger.must_not_grow {
                true => compaction.ceiling.min(self.durable.end),
                false => compaction.ceiling,
            },
            budget_pages: budget_pages.into(),
            waits_for_space: compaction.waits_for_space,
        });
        let guard = &pin();
        let mut txn = self.begin_placed(true);
        compaction.position = loop {
            let can_continue =
                txn.change(tree, |draft, tree| walk.step(draft, tree, &from, guard))?;
            match (walk.resume_key.take(), tree.index() + 1) {
                (Some(key), _) => from = key,
                (None, TREES) => break None,
                (None, next) => (tree, from) = (TreeId::new(next as u8), Vec::new()),
            }
            if !can_continue {
                break Some((tree, from));
            }
        };
        let written = txn.created_pages();
        txn.commit()?;
        compaction.written_pages += written;
        compaction.pass_written_pages += written;
        if walk.is_blocked {
            // If the previous wait for free pages was useless, another would be too. The rest of the pass then does
            // what it can without waiting.
            compaction.waits_for_space =
                !compaction.was_blocked || compaction.written_pages >= MIN_USEFUL_WAIT_PAGES;
        }
        if walk.is_blocked && compaction.waits_for_space
            || compaction.written_pages >= WAIT_AFTER_PAGES
        {
            compaction.was_blocked = walk.is_blocked;
            return Ok(self.wait(compaction));
        }
        Ok(CompactProgress::Stepped)
    }

    /// Suspends the compaction until a checkpoint includes everything committed so far. Does not block.
    fn wait(&self, compaction: &mut Compaction) -> CompactProgress {
        compaction.written_pages = 0;
        compaction.awaited_checkpoint = Some(Wait::Txn(self.root().txn));
        if self.is_wait_over(compaction.awaited_checkpoint) {
            CompactProgress::Stepped
        } else {
            CompactProgress::NeedsCheckpoint
        }
    }

    /// Decides between another pass and truncation, once the pages that this pass replaced are free.
    fn end_pass(&mut self, compaction: &mut Compaction) -> Result<CompactProgress, StorageError> {
        let wrote = compaction.pass_written_pages > 0;
        if wrote
            && !self.is_wait_over(Some(Wait::Txn(self.root().txn)))
            && compaction.written_pages > 0
        {
            return Ok(self.wait(compaction));
        }
        let now = self.file_size()?;
        let acceptable_pages =
            now.live_pages + (now.live_pages / TOLERANCE_DIVISOR).max(scaled(TOLERANCE_PAGES));
        let sum = |size: FileSize| size.file_pages + size.live_pages;
        let made_progress = compaction.size_at_pass_start.is_none_or(|before| {
            let before = sum(before);
            sum(now) + before / MIN_GAIN_DIVISOR <= before
        });
        if wrote && made_progress && now.file_pages > acceptable_pages {
            *compaction = self.begin_pass(Some(now))?;
            return Ok(CompactProgress::Stepped);
        }
        if self.freemap().tail_pages() > scaled(TRUNCATION_THRESHOLD_PAGES)
            && compaction.truncation_checkpoints < MAX_TRUNCATION_CHECKPOINTS
        {
            compaction.truncation_checkpoints += 1;
            compaction.awaited_checkpoint = Some(Wait::SequenceAbove(self.durable.sequence));
            return Ok(CompactProgress::NeedsCheckpoint);
        }
        Ok(CompactProgress::Done)
    }
}
