//! The pages that a walk has accounted for, as a bitmap: 32 MiB for a file of a terabyte.

use std::collections::BTreeMap;
use std::ops::Range;

/// The bitmap is allocated in blocks of this many words, so that a reference far beyond the end of the file costs one block.
const BLOCK_WORDS: u64 = 512;

/// A set of page numbers.
#[derive(Default)]
pub(super) struct Claims {
    blocks: BTreeMap<u64, Box<[u64; BLOCK_WORDS as usize]>>,
}

impl Claims {
    pub(crate) fn contains(&self, page: u64) -> bool {
        self.word(page / 64) >> (page % 64) & 1 == 1
    }

    /// Adds `pages`, and returns the first of them that was in the set already.
    pub(crate) fn insert(&mut self, pages: Range<u64>) -> Option<u64> {
        let mut first_taken = None;
        let mut page = pages.start;
        while page < pages.end {
            let (index, count) = (page / 64, (64 - page % 64).min(pages.end - page));
            let mask = u64::MAX >> (64 - count) << (page % 64);
            let block = self.blocks.entry(index / BLOCK_WORDS).or_insert_with(|| Box::new([0; _]));
            let word = &mut block[(index % BLOCK_WORDS) as usize];
            if *word & mask != 0 {
                first_taken.get_or_insert(index * 64 + u64::from((*word & mask).trailing_zeros()));
            }
            *word |= mask;
            page += count;
        }
        first_taken
    }

    /// Returns the greatest page in the set.
    pub(crate) fn last(&self) -> Option<u64> {
        let (block, words) = self.blocks.last_key_value()?;
        let index = words.iter().rposition(|word| *word != 0)?;
        Some((block * BLOCK_WORDS + index as u64) * 64 + u64::from(words[index].ilog2()))
    }

    /// Returns the first maximal run of `pages` that is not in the set.
    pub(crate) fn first_gap(&self, pages: Range<u64>) -> Option<Range<u64>> {
        let start = self.find(pages.clone(), |word| !word)?;
        Some(start..self.find(start..pages.end, |word| word).unwrap_or(pages.end))
    }

    /// Returns the first of `pages` whose bit is set in the result of `select`.
    fn find(&self, pages: Range<u64>, select: impl Fn(u64) -> u64) -> Option<u64> {
        let mut page = pages.start;
        while page < pages.end {
            match select(self.word(page / 64)) >> (page % 64) {
                0 => page += 64 - page % 64,
                bits => {
                    return Some(page + u64::from(bits.trailing_zeros()))
                        .filter(|it| *it < pages.end);
                }
            }
        }
        None
    }

    fn word(&self, index: u64) -> u64 {
        let block = self.blocks.get(&(index / BLOCK_WORDS));
        block.map_or(0, |block| block[(index % BLOCK_WORDS) as usize])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn claims_match_a_set(extents in proptest::collection::vec((0..600_u64, 0..150_u64), 0..12)) {
            // The extents lie on both sides of the boundary between two blocks.
            let base = BLOCK_WORDS * 64 - 300;
            let (mut claims, mut model) = (Claims::default(), BTreeSet::new());
            for (start, len) in extents {
                let pages = base + start..base + start + len;
                let gap = pages.clone().find(|page| !model.contains(page)).map(|start| {
                    start..(start..pages.end).find(|page| model.contains(page)).unwrap_or(pages.end)
                });
                prop_assert_eq!(claims.first_gap(pages.clone()), gap);
                prop_assert_eq!(claims.contains(pages.start), model.contains(&pages.start));
                prop_assert_eq!(claims.insert(pages.clone()), model.range(pages.clone()).next().copied());
                model.extend(pages);
                prop_assert_eq!(claims.last(), model.last().copied());
            }
        }
    }
}
