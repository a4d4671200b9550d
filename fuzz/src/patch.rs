//! Patches to valid data, parsed from fuzzer input.
//!
//! ```text
//! patch   target index u16 · offset u16 · length u8 · bytes   (little-endian; the last patch may be truncated)
//! ```

/// Bytes that overwrite part of a target: a page, log record or chunk of the valid data.
pub struct Patch<'a> {
    target_index: u16,
    offset: u16,
    bytes: &'a [u8],
}

/// Parses the input as a sequence of patches.
pub fn patches(input: &[u8]) -> impl Iterator<Item = Patch<'_>> {
    let mut rest = input;
    std::iter::from_fn(move || {
        let (header, tail) = rest.split_first_chunk::<5>()?;
        let (bytes, tail) = tail.split_at(tail.len().min(header[4].into()));
        rest = tail;
        let number = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
        Some(Patch { target_index: number(0), offset: number(2), bytes })
    })
}

impl Patch<'_> {
    /// Returns the index of the target to patch, out of `count`.
    pub fn target_index(&self, count: usize) -> usize {
        usize::from(self.target_index) % count.max(1)
    }

    /// Overwrites part of `target`, truncating the patch to fit.
    pub fn apply(&self, target: &mut [u8]) {
        let start = usize::from(self.offset) % target.len().max(1);
        let len = self.bytes.len().min(target.len() - start);
        target[start..start + len].copy_from_slice(&self.bytes[..len]);
    }
}
