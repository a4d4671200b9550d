//! Page groups: ranges of adjacent pages whose bitmap fits in one page on disk.
//!
//! Each page is in one of three states, encoded in two bits:
//!
//! ```text
//!        live taken
//! free     0    0    may be allocated
//! live     1    1    part of the newest root, or a page of the newest map
//! dead     0    1    not live, but not yet free: for example, an older pinned root may still contain it
//! ```
//!
//! Pages beyond the end of the file are marked dead, so that a search does not need to know the end.
//!
//! On disk a group is the payload of its map page: the 508 words of `live`, little-endian, with the lowest page in the
//! lowest bit. Pages that are dead in memory are free on disk, because no holder outlives the process.

use std::ops::Range;

use crate::storage::pages::meta::META_PAGES;
use crate::storage::pages::page::{HEADER_BYTES, PAGE_BYTES, PageRef};

/// A map page carries one bit for each page of its group and nothing else.
pub(crate) const PAYLOAD_BYTES: usize = PAGE_BYTES - HEADER_BYTES;

const WORDS: usize = PAYLOAD_BYTES / 8;

/// Pages in a group: 32,512, or 127 MiB of the file.
pub(crate) const GROUP_PAGES: u64 = WORDS as u64 * 64;

type Words = [u64; WORDS];

/// A group of pages. Its methods identify pages by their index in the group.
pub(crate) struct Group {
    /// Number of its first page.
    first: u64,
    /// `None` until the group is loaded from disk.
    bits: Option<Box<Bits>>,
    free: u32,
    live: u32,
    /// An upper bound on the length of the longest free run.
    longest_run: u32,
    /// The map page that stores this group in the newest serialized map; `None` if the group had no live page when it
    /// was serialized.
    pub page: Option<PageRef>,
    /// Whether the bitmap of live pages changed since the map was last serialized.
    pub changed: bool,
}

struct Bits {
    live: Words,
    taken: Words,
}

impl Group {
    /// Creates a group beyond the end of the file, with no free or live pages.
    pub(crate) fn beyond_end(first: u64) -> Group {
        let bits = Some(Box::new(Bits { live: [0; WORDS], taken: [!0; WORDS] }));
        Group { first, bits, free: 0, live: 0, longest_run: 0, page: None, changed: false }
    }

    /// Creates an unloaded group that is stored in `page`, in a file of `end` pages.
    pub(crate) fn on_disk(first: u64, end: u64, page: PageRef, free: u32) -> Group {
        let live = pages_below(first, end) - free;
        let page = Some(page);
        Group { first, bits: None, free, live, longest_run: free, page, changed: false }
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.bits.is_some()
    }

    /// Validates and loads the payload of the group's map page.
    pub(crate) fn load(&mut self, payload: &[u8], end: u64) -> Result<(), String> {
        if payload.len() != PAYLOAD_BYTES {
            return Err(format!("{} bytes instead of {PAYLOAD_BYTES} for a group", payload.len()));
        }
        let mut bits = Box::new(Bits { live: [0; WORDS], taken: [0; WORDS] });
        for (word, bytes) in bits.live.iter_mut().zip(payload.as_chunks().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        let pages = pages_below(self.first, end);
        if let Some(bit) = next_bit(&bits.live, pages, true) {
            return Err(format!(
                "live page {} past the end of the file ({end} pages)",
                self.first + u64::from(bit)
            ));
        }
        let live: u32 = bits.live.iter().map(|word| word.count_ones()).sum();
        if live != self.live {
            let free = pages - live;
            return Err(format!("{free} free pages, but the map root records {}", self.free));
        }
        if self.first == 0
            && next_bit(&bits.live, 0, false).is_some_and(|bit| bit < META_PAGES as u32)
        {
            return Err("the meta pages marked as free".into());
        }
        bits.taken = bits.live;
        if pages < GROUP_PAGES as u32 {
            set(&mut bits.taken, &(pages..GROUP_PAGES as u32));
        }
        self.bits = Some(bits);
        Ok(())
    }

    /// Returns the payload for the group's map page.
    pub(crate) fn payload(&self) -> Vec<u8> {
        self.bits().live.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Returns the number of pages that may be allocated.
    pub(crate) fn free(&self) -> u32 {
        self.free
    }

    pub(crate) fn has_live(&self) -> bool {
        self.live > 0
    }

    /// Returns the number of the group's pages within the file that are not live.
    pub(crate) fn free_on_disk(&self, end: u64) -> u32 {
        pages_below(self.first, end) - self.live
    }

    /// Returns whether the group may have a free run of `pages`.
    pub(crate) fn may_have_run(&self, pages: u32) -> bool {
        self.longest_run >= pages
    }

    /// Marks free pages as live.
    pub(crate) fn mark_allocated(&mut self, range: Range<u32>) {
        let bits = self.bits_mut();
        let was_free = set(&mut bits.taken, &range) & set(&mut bits.live, &range);
        assert!(was_free, "page {} is allocated twice", self.page_number(range.start));
        self.free -= range.len() as u32;
        self.live += range.len() as u32;
        self.changed = true;
    }

    /// Marks dead pages as live.
    pub(crate) fn mark_live(&mut self, range: Range<u32>) {
        let was_dead = set(&mut self.bits_mut().live, &range);
        assert!(was_dead, "page {} is already live", self.page_number(range.start));
        self.live += range.len() as u32;
        self.changed = true;
    }

    /// Marks live pages as dead.
    pub(crate) fn mark_dead(&mut self, range: Range<u32>) {
        let was_live = clear(&mut self.bits_mut().live, &range);
        assert!(was_live, "page {} is freed twice", self.page_number(range.start));
        self.live -= range.len() as u32;
        self.changed = true;
    }

    /// Marks dead pages as free.
    pub(crate) fn mark_free(&mut self, range: Range<u32>) {
        let was_dead = clear(&mut self.bits_mut().taken, &range);
        assert!(was_dead, "page {} is freed twice", self.page_number(range.start));
        self.free += range.len() as u32;
        self.longest_run = self.free;
    }

    /// Marks free pages as beyond the end of the file.
    pub(crate) fn mark_beyond_end(&mut self, range: Range<u32>) {
        let was_free = set(&mut self.bits_mut().taken, &range);
        assert!(was_free, "page {} is truncated while in use", self.page_number(range.start));
        self.free -= range.len() as u32;
        // Make the next serialization release the map page of a group without live pages.
        self.changed |= self.live == 0 && self.page.is_some();
    }

    pub(crate) fn is_live(&self, range: Range<u32>) -> bool {
        masks(&range).all(|(word, mask)| self.bits().live[word] & mask == mask)
    }

    /// Returns a bit for each free page of the 64 from `first`, which must be a multiple of 64.
    pub(crate) fn free_mask(&self, first: u32) -> u64 {
        !self.bits().taken[first as usize / 64]
    }

    /// Returns the first free page at or after `from`.
    pub(crate) fn find_page(&self, from: u32) -> Option<u32> {
        next_bit(&self.bits().taken, from, false)
    }

    /// Returns the start of the first free run of at least `pages`. If there is none, records the length of the longest
    /// run.
    pub(crate) fn find_run(&mut self, pages: u32) -> Option<u32> {
        let mut longest_run = 0;
        for run in self.runs() {
            if run.len() >= pages as usize {
                return Some(run.start);
            }
            longest_run = longest_run.max(run.len() as u32);
        }
        self.longest_run = longest_run;
        None
    }

    /// Returns all free runs.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Range<u32>> {
        let taken = &self.bits().taken;
        let mut at = 0;
        std::iter::from_fn(move || {
            let start = next_bit(taken, at, false)?;
            at = next_bit(taken, start, true).unwrap_or(GROUP_PAGES as u32);
            Some(start..at)
        })
    }

    /// Returns the start of the free run that ends just before `below`.
    pub(crate) fn free_run_start(&self, below: u32) -> u32 {
        let taken = &self.bits().taken;
        masks(&(0..below))
            .rev()
            .find_map(|(word, mask)| (taken[word] & mask).checked_ilog2().map(|bit| (word, bit)))
            .map_or(0, |(word, bit)| word as u32 * 64 + bit + 1)
    }

    fn page_number(&self, at: u32) -> u64 {
        self.first + u64::from(at)
    }

    fn bits(&self) -> &Bits {
        self.bits.as_deref().expect("a group must be loaded before it is read")
    }

    fn bits_mut(&mut self) -> &mut Bits {
        self.bits.as_deref_mut().expect("a group must be loaded before it is modified")
    }
}

/// Returns how many pages of the group that starts at `first` are within a file of `end` pages.
pub(crate) fn pages_below(first: u64, end: u64) -> u32 {
    end.saturating_sub(first).min(GROUP_PAGES) as u32
}

/// Returns the index and bit mask of each word that a range covers. The range must not be empty.
fn masks(range: &Range<u32>) -> impl DoubleEndedIterator<Item = (usize, u64)> + use<> {
    let (first, last) = (range.start / 64, (range.end - 1) / 64);
    let (low, high) = (!0 << (range.start % 64), !0 >> (63 - (range.end - 1) % 64));
    (first..=last).map(move |word| {
        let above = if word == first { low } else { !0 };
        let below = if word == last { high } else { !0 };
        (word as usize, above & below)
    })
}

/// Sets the bits of a range and returns whether all were clear.
fn set(words: &mut Words, range: &Range<u32>) -> bool {
    let mut were_clear = true;
    for (word, mask) in masks(range) {
        were_clear &= words[word] & mask == 0;
        words[word] |= mask;
    }
    were_clear
}

/// Clears the bits of a range and returns whether all were set.
fn clear(words: &mut Words, range: &Range<u32>) -> bool {
    let mut were_set = true;
    for (word, mask) in masks(range) {
        were_set &= words[word] & mask == mask;
        words[word] &= !mask;
    }
    were_set
}

/// Returns the first bit at or after `from` whose value is `is_set`.
fn next_bit(words: &Words, from: u32, is_set: bool) -> Option<u32> {
    let flip = if is_set { 0 } else { !0 };
    let first = from as usize / 64;
    let mut mask = !0 << (from % 64);
    for (word, bits) in words.iter().enumerate().skip(first) {
        let found = (bits ^ flip) & mask;
        if found != 0 {
            return Some(word as u32 * 64 + found.trailing_zeros());
        }
        mask = !0;
    }
    None
}
