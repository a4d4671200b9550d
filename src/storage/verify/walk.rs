//! A traversal of whole trees that reads, verifies and accounts for every page.
//!
//! Besides the per-page checks, it verifies that keys are between the separators above them, that all leaves are at the
//! same depth, and that value lengths, totals and entry counts are correct. It also verifies that every page of the file is
//! exactly one of live (in the newest root), held (only in an older root that is still in use) or free, so that none is
//! used twice or leaked. Pages are read from disk, bypassing the cache, so that their checksums are verified.
//!
//! Corruption does not stop the walk. The subtree below a corrupt page is unreadable, so the walk reports the affected
//! key range and continues with the rest. It then reports no leaked pages, because any page that it did not reach may
//! belong to that subtree.
//!
//! The walk keeps one bit per page in memory.

use std::collections::BTreeSet;
use std::ops::Range;

use super::claims::Claims;
use crate::storage::btree::node::{Node, Payload, Summary};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::pin;
use crate::storage::pages::freemap::Freemap;
use crate::storage::pages::meta::META_PAGES;
use crate::storage::pages::nonblocking::without_blocking;
use crate::storage::pages::page::{self, PageKind, PageRef};
use crate::storage::pages::pager::{Pager, Pages};
use crate::storage::store::root::{Tree, TreeId};

/// Maximum number of problems recorded; further ones are only counted. Each holds two keys of up to 4 KiB.
pub(crate) const MAX_CORRUPTIONS: usize = 1_000;

/// Statistics of a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeShape {
    pub entries: u64,
    /// Statistics per level, leaves first.
    pub levels: Vec<LevelShape>,
    /// Number of values with an overflow page, and the total span of those pages.
    pub values: u64,
    pub value_pages: u64,
}

/// Statistics of the nodes at one level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LevelShape {
    pub nodes: u64,
    /// Total size of the nodes, and the bytes in use in them.
    pub node_bytes: u64,
    pub used_bytes: u64,
    pub cells: u64,
    /// Total length of the full keys of all cells, and of the prefixes of all nodes.
    pub key_bytes: u64,
    pub prefix_bytes: u64,
}

/// A key range from `low` inclusive to `high` exclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    pub low: Vec<u8>,
    pub high: Option<Vec<u8>>,
}

/// A corruption or inconsistency found in the file.
#[derive(Debug)]
pub struct Corruption {
    /// The location, with the expected and the actual contents.
    pub error: StorageError,
    /// Number of the affected page.
    pub page: u64,
    /// The page's tree and the affected keys; `None` for the free map and free space.
    pub tree: Option<(TreeId, KeySpan)>,
}

/// A walk in progress.
pub(crate) struct Walk<'a> {
    pager: &'a Pager,
    /// Pages that are in memory only.
    dirty: BTreeSet<PageRef>,
    claims: Claims,
    /// Receives the size of each page that was read.
    on_read: &'a dyn Fn(u64),
    corruptions: Vec<Corruption>,
    corruption_count: u64,
    /// A branch with a single child, if any was found. That is not corruption.
    pub single_child_branch: Option<PageRef>,
}

/// The tree being walked.
struct TreeVisit {
    id: TreeId,
    shape: TreeShape,
}

/// The keys that a node may hold: from `low` inclusive to `high` exclusive.
#[derive(Clone, Copy)]
struct KeyBounds<'k> {
    low: &'k [u8],
    high: Option<&'k [u8]>,
}

impl KeyBounds<'_> {
    const ALL: KeyBounds<'static> = KeyBounds { low: &[], high: None };

    fn span(&self) -> KeySpan {
        KeySpan { low: self.low.to_vec(), high: self.high.map(<[u8]>::to_vec) }
    }
}

impl KeySpan {
    pub(crate) fn single_key(key: &[u8]) -> KeySpan {
        KeySpan { low: key.to_vec(), high: Some([key, &[0]].concat()) }
    }

    /// Returns the key if the range contains exactly one.
    pub fn only(&self) -> Option<&[u8]> {
        let rest = self.high.as_ref()?.strip_prefix(&self.low[..])?;
        (rest == [0]).then_some(&self.low)
    }
}

impl LevelShape {
    /// Returns the percentage of the nodes' bytes that is in use, or 100 if there are no nodes.
    pub fn fill_percent(&self) -> u64 {
        (100 * self.used_bytes).checked_div(self.node_bytes).unwrap_or(100)
    }
}

impl TreeShape {
    /// Returns the sum over all levels.
    pub fn total(&self) -> LevelShape {
        self.levels.iter().fold(LevelShape::default(), |sum, level| LevelShape {
            nodes: sum.nodes + level.nodes,
            node_bytes: sum.node_bytes + level.node_bytes,
            used_bytes: sum.used_bytes + level.used_bytes,
            cells: sum.cells + level.cells,
            key_bytes: sum.key_bytes + level.key_bytes,
            prefix_bytes: sum.prefix_bytes + level.prefix_bytes,
        })
    }

    pub fn leaves(&self) -> u64 {
        self.levels.first().map_or(0, |leaves| leaves.nodes)
    }

    pub fn branches(&self) -> u64 {
        self.total().nodes - self.leaves()
    }

    fn add_node(&mut self, node: &Node<'_>, at: PageRef, key_bytes: usize) {
        let level = usize::from(node.level());
        if self.levels.len() <= level {
            self.levels.resize(level + 1, LevelShape::default());
        }
        let level = &mut self.levels[level];
        level.nodes += 1;
        level.node_bytes += at.len_bytes() as u64;
        level.used_bytes += node.used_bytes() as u64;
        level.cells += node.count() as u64;
        level.key_bytes += key_bytes as u64;
        level.prefix_bytes += node.prefix_len() as u64;
    }
}

impl<'a> Walk<'a> {
    /// Begins a walk. The pages in `dirty` exist only in memory.
    pub(crate) fn new(pager: &'a Pager, dirty: BTreeSet<PageRef>) -> Walk<'a> {
        Walk {
            pager,
            dirty,
            claims: Claims::default(),
            on_read: &|_| {},
            corruptions: Vec::new(),
            corruption_count: 0,
            single_child_branch: None,
        }
    }

    /// Sets the function that receives the size of each page that was read.
    pub(crate) fn reporting_to(self, on_read: &'a dyn Fn(u64)) -> Walk<'a> {
        Walk { on_read, ..self }
    }

    /// Walks a tree and returns the statistics of its readable part.
    pub(crate) fn check_tree(&mut self, id: TreeId, tree: Tree) -> TreeShape {
        let mut visit = TreeVisit { id, shape: TreeShape::default() };
        let before = self.corruption_count;
        if let Some(root) = tree.root {
            self.check_node(&mut visit, root, None, KeyBounds::ALL);
            let found = visit.shape.entries;
            if found != tree.len && self.corruption_count == before {
                let (expected, found) = (format!("{} entries", tree.len), found.to_string());
                self.record_mismatch(Some((id, KeyBounds::ALL.span())), root, expected, found);
            }
        }
        visit.shape
    }

    /// Returns the recorded problems in the order found, and the total number of problems.
    pub(crate) fn into_corruptions(self) -> (Vec<Corruption>, u64) {
        (self.corruptions, self.corruption_count)
    }

    /// Checks the tree under `at`. `parent` has the level and the summary that the referring cell requires.
    fn check_node(
        &mut self,
        visit: &mut TreeVisit,
        at: PageRef,
        parent: Option<(u8, Summary)>,
        bounds: KeyBounds<'_>,
    ) {
        let affected = || Some((visit.id, bounds.span()));
        let Some(bytes) = self.load(at, affected) else { return };
        let kind = page::kind(&bytes);
        if !matches!(kind, PageKind::Leaf | PageKind::Branch) {
            return self.record_mismatch(affected(), at, "a node".into(), format!("a {kind:?}"));
        }
        if let Err(found) = Node::validate(&bytes) {
            return self.record_mismatch(affected(), at, "a well-formed node".into(), found);
        }
        let node = Node::new(&bytes);
        if let Some((level, _)) = parent.filter(|&(level, _)| level != node.level()) {
            let found = format!("level {}", node.level());
            return self.record_mismatch(affected(), at, format!("a node of level {level}"), found);
        }
        if let Some((_, Summary::Known(totals))) = parent
            && node.totals() != Some(totals)
        {
            let found =
                node.totals().map_or("a cell without totals".into(), |found| found.to_string());
            self.record_mismatch(
                affected(),
                at,
                format!("the totals in its parent, {totals}"),
                found,
            );
        }
        if node.has_single_child() {
            self.single_child_branch = Some(at);
        }
        let keys = node.keys();
        let key_bytes = (0..node.count()).map(|slot| keys.get(slot).len()).sum();
        visit.shape.add_node(&node, at, key_bytes);
        self.preload(node.references().collect());
        if node.is_leaf() {
            return self.check_leaf(visit, at, &node, bounds);
        }
        for slot in 0..node.count() {
            let is_last = slot + 1 == node.count();
            let child_bounds = KeyBounds {
                low: if slot == 0 { bounds.low } else { keys.get(slot) },
                high: if is_last { bounds.high } else { Some(keys.get(slot + 1)) },
            };
            if child_bounds.low < bounds.low
                || child_bounds.high.is_some_and(|high| high <= child_bounds.low)
            {
                let found = format!("separator {slot} out of range");
                let expected = "separators within the parent's key range".into();
                self.record_mismatch(Some((visit.id, bounds.span())), at, expected, found);
            } else {
                let parent = Some((node.level() - 1, node.summary(slot)));
                self.check_node(visit, node.child(slot), parent, child_bounds);
            }
        }
    }

    fn check_leaf(
        &mut self,
        visit: &mut TreeVisit,
        at: PageRef,
        leaf: &Node<'_>,
        bounds: KeyBounds<'_>,
    ) {
        let keys = leaf.keys();
        for cell in leaf.cells(&keys) {
            visit.shape.entries += 1;
            let affected = || Some((visit.id, KeySpan::single_key(cell.key)));
            if cell.key < bounds.low || bounds.high.is_some_and(|high| cell.key >= high) {
                let found = format!("the key {}", cell.key.escape_ascii());
                self.record_mismatch(
                    affected(),
                    at,
                    "keys within the parent's key range".into(),
                    found,
                );
            }
            let Payload::Overflow { head, len_bytes, page: value, remainder } = cell.payload else {
                continue;
            };
            let Some(bytes) = self.load(value, affected) else { continue };
            let (kind, len) =
                (page::kind(&bytes), len_bytes as usize - head.len() - remainder.len());
            if kind != PageKind::Value || page::payload_range(&bytes).len() != len {
                let found = format!("a {kind:?}");
                self.record_mismatch(affected(), value, format!("a value of {len} bytes"), found);
            }
            visit.shape.values += 1;
            visit.shape.value_pages += u64::from(value.span);
        }
    }

    /// Overlaps the reads of `pages`, unless the first is in memory.
    fn preload(&self, pages: Vec<PageRef>) {
        let Some(&first) = pages.first().filter(|at| !self.dirty.contains(at)) else { return };
        self.pager.preload_around(first);
        if without_blocking(|| self.pager.read(first)).is_none() {
            self.pager.preload(pages);
        }
    }

    /// Loads a committed page: from memory if it is dirty, otherwise from disk.
    fn load(
        &mut self,
        at: PageRef,
        affected: impl Fn() -> Option<(TreeId, KeySpan)>,
    ) -> Option<Vec<u8>> {
        if self.claims.contains(at.number) {
            self.record_double_use(affected(), at.number, "live");
            return None;
        }
        let loaded = match self.dirty.contains(&at) {
            true => self.pager.page(at, &pin()).map(|page| page.to_vec()),
            false => self.pager.read_in_bulk(at).map(|page| page.bytes().to_vec()),
        };
        match loaded {
            Ok(bytes) => {
                (self.on_read)(bytes.len() as u64);
                self.claim(at.number..at.end(), "live", affected);
                Some(bytes)
            }
            // The reference itself may be what is wrong, so its span claims nothing.
            Err(error) => {
                self.record(Corruption { error, page: at.number, tree: affected() });
                None
            }
        }
    }

    /// Accounts for pages, and reports a problem if one of them was already accounted for.
    fn claim(
        &mut self,
        pages: Range<u64>,
        usage: &str,
        affected: impl Fn() -> Option<(TreeId, KeySpan)>,
    ) {
        if let Some(number) = self.claims.insert(pages) {
            self.record_double_use(affected(), number, usage);
        }
    }

    fn record_double_use(&mut self, affected: Option<(TreeId, KeySpan)>, number: u64, usage: &str) {
        let found = "a page that has another use too".into();
        self.record_mismatch(affected, single_page(number), format!("a {usage} page"), found);
    }

    /// Checks that the pages of the file are each accounted for once, after all trees were walked.
    pub(crate) fn check_page_accounting(&mut self, freemap: &Freemap) {
        let is_intact = self.corruption_count == 0;
        self.claim(0..META_PAGES, "meta", || None);
        for page in freemap.map_pages() {
            // A reference to an unreadable page may be anything. One page beyond the end of the file shows that.
            let pages = u64::from(page.span).min(freemap.end().saturating_sub(page.number) + 1);
            self.claim(page.number..page.number.saturating_add(pages), "map", || None);
        }
        for page in freemap.held_extents() {
            self.claim(page.number..page.end(), "held", || None);
        }
        for (number, pages) in freemap.unmerged_free_runs() {
            self.claim(number..number + pages, "free", || None);
        }
        if let Some(number) = self.claims.last().filter(|last| *last >= freemap.end()) {
            let expected = format!("a page before the end of the file at page {}", freemap.end());
            self.record_mismatch(None, single_page(number), expected, "a page in use".into());
        }
        let mut from = 0;
        while is_intact && let Some(gap) = self.claims.first_gap(from..freemap.end()) {
            from = gap.end;
            if !freemap.is_any_unloaded(gap.clone()) {
                let found = format!("leaked pages up to page {}", gap.end);
                self.record_mismatch(
                    None,
                    single_page(gap.start),
                    "live or free pages".into(),
                    found,
                );
            }
        }
    }

    fn record_mismatch(
        &mut self,
        tree: Option<(TreeId, KeySpan)>,
        at: PageRef,
        expected: String,
        found: String,
    ) {
        let error = self.pager.corruption_error(at, expected, found);
        self.record(Corruption { error, page: at.number, tree });
    }

    fn record(&mut self, corruption: Corruption) {
        self.corruption_count += 1;
        if self.corruptions.len() < MAX_CORRUPTIONS {
            self.corruptions.push(corruption);
        }
    }
}

fn single_page(number: u64) -> PageRef {
    PageRef { number, birth: 0, span: 1 }
}
