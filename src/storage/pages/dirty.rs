//! The dirty set: the pages of the committed root that are not yet on disk.
//!
//! A page is inserted by the commit that creates it and removed by the commit that replaces it, usually before any
//! checkpoint writes it. Both operations are on the writer's hottest path, whose cost is dominated by CPU cache misses.
//! The set is therefore an array indexed by the number of the page's cache frame. An insert reads nothing from the
//! array, and a removal reads only a four-byte page number; the page numbers of a million frames fit in the CPU cache.
//! A checkpoint takes the whole array at once.

use std::collections::BTreeMap;

use crate::storage::pages::page::PageRef;

/// The set of dirty pages, with their total size.
#[derive(Default)]
pub(crate) struct DirtySet {
    pages: DirtyPages,
    bytes: u64,
}

/// The contents taken from a [`DirtySet`].
#[derive(Default)]
pub(crate) struct DirtyPages {
    /// Indexed by frame: the number of its dirty page, or 0 for none. Page 0 is a meta page, so it is never in the set.
    numbers: Vec<u32>,
    /// Indexed by frame: the birth of that page. A separate array, because only a checkpoint reads it.
    births: Vec<u64>,
    /// Pages with a span above one, which have no frames.
    large: BTreeMap<u64, PageRef>,
}

impl DirtyPages {
    pub(crate) fn iter(&self) -> impl Iterator<Item = PageRef> {
        let pages = self.numbers.iter().zip(&self.births).filter(|(number, _)| **number != 0);
        pages
            .map(|(&number, &birth)| PageRef { number: number.into(), birth, span: 1 })
            .chain(self.large.values().copied())
    }
}

impl DirtySet {
    /// Inserts a page. `frame` is its frame if its span is one.
    pub(crate) fn insert(&mut self, page: PageRef, frame: Option<u32>) {
        self.bytes += page.len_bytes() as u64;
        let DirtyPages { numbers, births, large } = &mut self.pages;
        let Some(frame) = frame else {
            large.insert(page.number, page);
            return;
        };
        let frame = frame as usize;
        if frame >= numbers.len() {
            let len = (frame + 1).next_power_of_two();
            numbers.resize(len, 0);
            births.resize(len, 0);
        }
        numbers[frame] = page.number as u32; // page numbers fit in 32 bits
        births[frame] = page.birth;
    }

    /// Removes a page if it is in the set.
    pub(crate) fn remove(&mut self, page: PageRef, frame: Option<u32>) {
        let DirtyPages { numbers, large, .. } = &mut self.pages;
        let was_present = match frame {
            None => large.remove(&page.number).is_some(),
            Some(frame) => match numbers.get_mut(frame as usize) {
                Some(number) if u64::from(*number) == page.number => {
                    *number = 0;
                    true
                }
                _ => false,
            },
        };
        self.bytes -= if was_present { page.len_bytes() as u64 } else { 0 };
    }

    /// Takes all pages out of the set in constant time.
    pub(crate) fn take(&mut self) -> DirtyPages {
        self.bytes = 0;
        let frames = self.pages.numbers.len();
        // The OS provides the zeroed memory lazily, on first access.
        let empty = DirtyPages {
            numbers: vec![0; frames],
            births: vec![0; frames],
            large: BTreeMap::new(),
        };
        std::mem::replace(&mut self.pages, empty)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = PageRef> {
        self.pages.iter()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(number: u64, span: u32) -> PageRef {
        PageRef { number, birth: 1, span }
    }

    #[test]
    fn take_excludes_removed_pages() {
        let mut set = DirtySet::default();
        for number in 1..11 {
            set.insert(page(number, 1), Some(100 - number as u32));
        }
        set.insert(page(20, 3), None);
        set.insert(page(30, 2), None);
        for number in [10, 9, 4, 4] {
            set.remove(page(number, 1), Some(100 - number as u32));
        }
        set.remove(page(30, 2), None);
        set.remove(page(50, 1), Some(99)); // the frame holds another page
        set.remove(page(51, 1), Some(7)); // the frame never held a page
        assert_eq!(set.bytes(), (7 + 3) * 4_096);
        let mut taken: Vec<u64> = set.take().iter().map(|page| page.number).collect();
        taken.sort_unstable();
        assert_eq!(taken, [1, 2, 3, 5, 6, 7, 8, 20]);
        set.remove(page(1, 1), Some(99)); // already taken: nothing to remove
        assert_eq!((set.bytes(), set.take().iter().count()), (0, 0));
    }

    #[test]
    fn reused_frame_holds_latest_page() {
        let mut set = DirtySet::default();
        let newer = PageRef { birth: 2, ..page(7, 1) };
        set.insert(page(7, 1), Some(3));
        set.remove(page(7, 1), Some(3));
        set.insert(newer, Some(3));
        assert!(set.iter().eq([newer]));
        let taken = set.take();
        set.remove(newer, Some(3)); // already taken
        set.insert(page(8, 1), Some(3));
        assert!(taken.iter().eq([newer]) && set.iter().eq([page(8, 1)]));
        assert_eq!(set.bytes(), 4_096);
    }
}
