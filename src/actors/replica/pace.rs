//! How much of a walk travels at a time. Each piece costs a round trip and a flush, and clients wait while it is merged.

use std::time::Duration;

/// A piece of a walk that holds no client up for more than a few milliseconds.
const SMALL_PIECE_BYTES: usize = 48 * 1024;

/// Where so many small pieces take this long each, the network or the disk is too slow for them.
const SLOW_PIECES: u32 = 8;
const SLOW: Duration = Duration::from_millis(10);

/// How much to ask for at first, where a message holds `most_bytes`.
pub fn small_piece_bytes(most_bytes: usize) -> usize {
    most_bytes.min(SMALL_PIECE_BYTES)
}

/// The size of the pieces of a walk at one member: small, unless all of the first ones were slow.
#[derive(Default)]
pub struct Pieces {
    slow: u32,
    was_one_fast: bool,
}

impl Pieces {
    /// How much to ask for, where a message holds `most_bytes`.
    pub fn bytes(&self, most_bytes: usize) -> usize {
        if self.slow < SLOW_PIECES { small_piece_bytes(most_bytes) } else { most_bytes }
    }

    /// Notes how long a piece took, from the question until it was merged.
    pub fn note(&mut self, took: Duration) {
        self.was_one_fast |= took < SLOW;
        self.slow += u32::from(!self.was_one_fast);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_large_where_no_small_one_is_fast() {
        let bytes_after = |times_ms: &[u64]| {
            let mut pieces = Pieces::default();
            times_ms.iter().for_each(|ms| pieces.note(Duration::from_millis(*ms)));
            pieces.bytes(4 << 20)
        };
        assert_eq!(bytes_after(&[50; 7]), SMALL_PIECE_BYTES);
        assert_eq!(bytes_after(&[50; 8]), 4 << 20);
        assert_eq!(bytes_after(&[&[50, 3][..], &[50; 100]].concat()), SMALL_PIECE_BYTES);
        assert_eq!(Pieces::default().bytes(300), 300);
    }
}
