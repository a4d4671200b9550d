//! A growable array of atomic integers with lock-free reads and stable addresses.
//!
//! Each bucket is twice as long as the previous one. About twenty pointers therefore cover every possible index,
//! locating an index takes a few instructions, and elements never move. The OS provides a bucket's zeroed memory
//! lazily, on first access.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;

/// An array of integers, all initially zero.
pub(crate) struct Array {
    buckets: [OnceLock<Box<[AtomicU32]>>; BUCKETS],
}

/// Length of the first bucket.
const FIRST_BUCKET_LEN: usize = 1 << 12;
/// Number of buckets: enough for every `u32` index.
const BUCKETS: usize = 21;

/// Returns the bucket of `index` and its offset in that bucket. Bucket `b` begins at index `first_len * (2^b - 1)`.
#[inline]
pub(crate) fn locate(index: usize, first_len: usize) -> (usize, usize) {
    let shifted = index + first_len;
    let bucket = (shifted / first_len).ilog2() as usize;
    (bucket, shifted - (first_len << bucket))
}

impl Array {
    pub(crate) fn new() -> Array {
        Array { buckets: [const { OnceLock::new() }; BUCKETS] }
    }

    /// Returns the element at `index`, or `None` if its bucket was never allocated.
    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<&AtomicU32> {
        let (bucket, offset) = locate(index, FIRST_BUCKET_LEN);
        self.buckets.get(bucket)?.get()?.get(offset)
    }

    /// Returns the element at `index`, allocating its bucket if necessary.
    pub(crate) fn get_or_alloc(&self, index: usize) -> &AtomicU32 {
        let (bucket, offset) = locate(index, FIRST_BUCKET_LEN);
        &self.buckets[bucket].get_or_init(|| zeros(FIRST_BUCKET_LEN << bucket))[offset]
    }
}

fn zeros(len: usize) -> Box<[AtomicU32]> {
    // SAFETY: all bits zero are a valid `AtomicU32`.
    unsafe { Box::new_zeroed_slice(len).assume_init() }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[test]
    fn indexes_map_to_distinct_slots() {
        assert_eq!(locate(0, 4), (0, 0));
        let mut expected =
            (0..6).flat_map(|bucket| (0..4 << bucket).map(move |offset| (bucket, offset)));
        for index in 0..200 {
            assert_eq!(Some(locate(index, 4)), expected.next(), "index {index}");
        }
        assert!(locate(u32::MAX as usize, FIRST_BUCKET_LEN).0 < BUCKETS);
    }

    #[test]
    fn stored_values_read_back() {
        let array = Array::new();
        let indexes = [0, 1, FIRST_BUCKET_LEN - 1, FIRST_BUCKET_LEN, 3 * FIRST_BUCKET_LEN, 100_000];
        for index in indexes {
            array.get_or_alloc(index).store(index as u32 + 1, Relaxed);
        }
        for index in indexes {
            assert_eq!(array.get(index).unwrap().load(Relaxed), index as u32 + 1);
        }
        assert_eq!(array.get(FIRST_BUCKET_LEN + 1).unwrap().load(Relaxed), 0);
        assert!(array.get(u32::MAX as usize).is_none());
    }
}
