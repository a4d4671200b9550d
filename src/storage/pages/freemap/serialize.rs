//! Serialization of the free map for a checkpoint, and decoding of the map root.
//!
//! Every changed group gets a new map page. Allocating that page changes a group, and releasing the old page may change
//! another, so serialization iterates until every changed group has been handled. The iteration terminates because a
//! group gets at most one new page. It converges quickly because pages allocated together are adjacent, so their groups
//! are mostly ones that changed anyway.
//!
//! The replaced pages of the previous map are dead from then on, and become free once the new map is durable.
//! Transactions may run while the checkpoint is written, because it writes a copy of the map.

use std::collections::BTreeSet;

use super::group::{Group, pages_below};
use super::{Freemap, GROUP_PAGES, MapPages};
use crate::storage::error::StorageError;
use crate::storage::pages::meta::META_PAGES;
use crate::storage::pages::page::{PageRef, span_of_payload, u32_at};

/// Size of a group's entry in the map root: the reference to its map page, and its free page count.
const ENTRY_BYTES: usize = PageRef::ENCODED_BYTES + 4;

/// The serialized map pages that a checkpoint must write.
pub struct SerializedMap {
    /// The new map root and its payload; `None` if nothing changed and the previous map root remains valid.
    pub root: Option<(PageRef, Vec<u8>)>,
    /// New map pages with their payloads.
    pub pages: Vec<(PageRef, Vec<u8>)>,
    /// The end of the file, which is needed to decode the map root.
    pub end: u64,
}

/// The state needed to undo a serialization.
pub(crate) struct Undo {
    /// The parts of the map that were replaced, with their previous pages.
    before: Vec<(MapPart, Option<PageRef>)>,
    serialized_end: u64,
}

impl Undo {
    pub(crate) fn superseded(&self) -> impl Iterator<Item = PageRef> {
        self.before.iter().filter_map(|&(_, page)| page)
    }
}

/// The part of the map that a page stores.
#[derive(Clone, Copy)]
enum MapPart {
    Root,
    Group(usize),
}

impl Freemap {
    /// Decodes the map root `at` for a file of `end` pages.
    pub(crate) fn decode_root(at: PageRef, payload: &[u8], end: u64) -> Result<Freemap, String> {
        let count = end.div_ceil(GROUP_PAGES);
        if payload.len() as u64 != count * ENTRY_BYTES as u64 {
            return Err(format!("{} bytes for the {count} groups of {end} pages", payload.len()));
        }
        let mut pages = vec![at];
        let mut groups = Vec::new();
        for (index, entry) in (0_u64..).zip(payload.as_chunks::<ENTRY_BYTES>().0) {
            let first = index * GROUP_PAGES;
            let page = PageRef::decode(entry);
            let free = u32_at(entry, PageRef::ENCODED_BYTES);
            let max_free = pages_below(first, end);
            let is_absent = page == PageRef { number: 0, birth: 0, span: 0 };
            if free > max_free || is_absent && (free < max_free || index == 0) {
                return Err(format!("{free} free pages in group {index}, on {page}"));
            }
            if is_absent {
                let mut group = Group::beyond_end(first);
                group.mark_free(0..max_free);
                groups.push(group);
            } else if page.span == 1 {
                groups.push(Group::on_disk(first, end, page, free));
                pages.push(page);
            } else {
                return Err(format!("group {index} on {page}"));
            }
        }
        pages.sort_unstable();
        let outside = pages.iter().find(|page| page.number < META_PAGES || page.end() > end);
        let overlapping = pages.windows(2).find(|pair| pair[0].end() > pair[1].number);
        match outside.or(overlapping.map(|pair| &pair[1])) {
            Some(page) => Err(format!(
                "a map on {page}, which is already in use or past the end of the file ({end} pages)"
            )),
            None => Ok(Freemap::from_groups(groups, end, Some(at))),
        }
    }

    /// Serializes the current map for checkpoint `sequence`. Any truncation of the tail must come first. The caller
    /// must call [`Freemap::commit_serialized`] or [`Freemap::abort_serialized`] before serializing again.
    pub fn serialize(
        &mut self,
        sequence: u64,
        source: &impl MapPages,
    ) -> Result<SerializedMap, StorageError> {
        assert!(self.in_flight.is_none(), "a serialization is already in progress");
        self.in_flight = Some(Undo { before: Vec::new(), serialized_end: self.serialized_end });
        let serialized = self.serialize_all(sequence, source);
        if serialized.is_err() {
            self.abort_serialized();
        }
        serialized
    }

    /// Records that the last serialized map is durable, and frees the pages that it replaced.
    pub(crate) fn commit_serialized(&mut self) {
        for page in self.take_undo().superseded() {
            self.mark_free(page);
        }
        let end = self.end;
        let is_unused = |first: u64, group: &Group| first >= end && group.page.is_none();
        while let Some(group) = self.groups.last()
            && is_unused((self.groups.len() as u64 - 1) * GROUP_PAGES, group)
        {
            self.groups.pop();
        }
    }

    /// Undoes the last serialization, whose map was not written. The previous map is the newest again.
    pub(crate) fn abort_serialized(&mut self) {
        let undo = self.take_undo();
        self.serialized_end = undo.serialized_end;
        for (part, before) in undo.before {
            let new_page = std::mem::replace(self.page_of(part), before);
            if let MapPart::Group(index) = part {
                self.groups[index].changed = true;
            }
            new_page.into_iter().for_each(|page| self.free(page));
            before.into_iter().for_each(|page| self.mark_live(page));
        }
    }

    fn serialize_all(
        &mut self,
        sequence: u64,
        source: &impl MapPages,
    ) -> Result<SerializedMap, StorageError> {
        self.restart_sweep();
        let must_move = self.vacate_tail();
        let mut serialized = SerializedMap { root: None, pages: Vec::new(), end: self.end };
        if !must_move
            && self.end == self.serialized_end
            && !self.groups.iter().any(|group| group.changed)
        {
            return Ok(serialized);
        }
        self.supersede(MapPart::Root, source)?;
        let mut groups = BTreeSet::new();
        loop {
            // Allocate the map root first, because that changes a group too. The later allocations may grow the file
            // by more groups than the map root has space for; it is then freed and allocated again.
            let root = self.allocate_map_page(self.root_span(), sequence, source)?;
            self.root = Some(root);
            while self.assign_group_pages(&mut groups, sequence, source)? {}
            if self.root_span() == root.span {
                break;
            }
            self.root = None;
            self.free(root);
        }
        for index in groups {
            let group = &mut self.groups[index];
            group.changed = false;
            serialized.pages.extend(group.page.map(|page| (page, group.payload())));
        }
        serialized.root = self.root.map(|root| (root, self.root_payload()));
        (serialized.end, self.serialized_end) = (self.end, self.end);
        Ok(serialized)
    }

    /// Makes one pass over the changed groups, and returns whether another is needed. `superseded` holds the groups whose
    /// old page has been superseded.
    fn assign_group_pages(
        &mut self,
        superseded: &mut BTreeSet<usize>,
        sequence: u64,
        source: &impl MapPages,
    ) -> Result<bool, StorageError> {
        let mut needs_another_pass = false;
        // Not a `for` loop over a range, because allocation can add groups.
        let mut index = 0;
        while index < self.groups.len() {
            if self.groups[index].changed && !superseded.contains(&index) {
                self.load(index, source)?;
                self.supersede(MapPart::Group(index), source)?;
                superseded.insert(index);
                needs_another_pass = true;
            }
            let group = &self.groups[index];
            if superseded.contains(&index) && group.page.is_none() && group.has_live() {
                let page = self.allocate_map_page(1, sequence, source)?;
                self.groups[index].page = Some(page);
                needs_another_pass = true;
            }
            index += 1;
        }
        Ok(needs_another_pass)
    }

    /// Marks the groups whose map pages block truncation of the tail as changed, so that they get new pages at the
    /// lowest free addresses. Returns whether any map page, including the map root, must move.
    fn vacate_tail(&mut self) -> bool {
        let must_move = self.tail_pages() > 0;
        let tail = self.movable_tail_start();
        for group in self.groups.iter_mut().filter(|_| must_move) {
            group.changed |= group.page.is_some_and(|page| page.number >= tail);
        }
        must_move && self.newest_map_pages().any(|page| page.number >= tail)
    }

    fn allocate_map_page(
        &mut self,
        span: u32,
        sequence: u64,
        source: &impl MapPages,
    ) -> Result<PageRef, StorageError> {
        Ok(PageRef { number: self.allocate(span, source)?, birth: sequence, span })
    }

    /// Supersedes a page of the previous map. It is dead, but not free until the new map is durable.
    fn supersede(&mut self, part: MapPart, source: &impl MapPages) -> Result<(), StorageError> {
        let page = *self.page_of(part);
        if let Some(page) = page {
            self.ensure_loaded(page, source)?;
            if !self.is_live(page) {
                return Err(source.damaged(page, "a map page that is marked as free".into()));
            }
            self.mark_dead(page);
        }
        *self.page_of(part) = None;
        let undo = self.in_flight.as_mut().expect("a serialization is in progress");
        undo.before.push((part, page));
        Ok(())
    }

    fn page_of(&mut self, part: MapPart) -> &mut Option<PageRef> {
        match part {
            MapPart::Root => &mut self.root,
            MapPart::Group(index) => &mut self.groups[index].page,
        }
    }

    fn take_undo(&mut self) -> Undo {
        self.in_flight.take().expect("a serialization is in progress")
    }

    fn root_span(&self) -> u32 {
        span_of_payload(self.end.div_ceil(GROUP_PAGES) as usize * ENTRY_BYTES)
    }

    fn root_payload(&self) -> Vec<u8> {
        let count = self.end.div_ceil(GROUP_PAGES) as usize;
        let mut payload = vec![0; count * ENTRY_BYTES];
        for (entry, group) in payload.as_chunks_mut::<ENTRY_BYTES>().0.iter_mut().zip(&self.groups)
        {
            if let Some(page) = group.page {
                page.encode(entry);
            }
            entry[PageRef::ENCODED_BYTES..]
                .copy_from_slice(&group.free_on_disk(self.end).to_le_bytes());
        }
        payload
    }
}
