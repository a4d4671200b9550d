//! A count of the request heads in the input of a connection, without parsing it.
//!
//! Each head ends with an empty line. A body can have such lines too, which only makes the count too high until it restarts.

use memchr::memchr_iter;

pub(super) struct HeadScanner {
    max_heads: usize,
    /// The heads that were admitted since the last restart.
    heads: usize,
    /// The next bytes that are known to be a body.
    body_bytes: u64,
    /// The bytes since the last empty line or restart in a body, and those of the current line.
    partial_head_bytes: usize,
    line_bytes: usize,
}

impl HeadScanner {
    pub(crate) fn new(max_heads: usize) -> HeadScanner {
        HeadScanner { max_heads, heads: 0, body_bytes: 0, partial_head_bytes: 0, line_bytes: 0 }
    }

    /// Call this when all admitted requests have been answered.
    pub(crate) fn restart(&mut self) {
        if std::mem::take(&mut self.heads) > 0 {
            self.partial_head_bytes = 0;
        }
    }

    /// Call this when all admitted bytes have been consumed, and at least `body_bytes` of a body follow.
    pub(crate) fn restart_in_body(&mut self, body_bytes: u64) {
        (self.heads, self.body_bytes, self.partial_head_bytes) = (0, body_bytes, 0);
    }

    pub(crate) fn partial_head_bytes(&self) -> usize {
        self.partial_head_bytes
    }

    /// Returns how many of the next `bytes` complete no more heads than allowed.
    pub(crate) fn admit(&mut self, bytes: &[u8]) -> usize {
        let skipped = self.body_bytes.min(bytes.len() as u64) as usize;
        self.body_bytes -= skipped as u64;
        let (mut line_start, mut admitted) = (skipped, bytes.len());
        for end in memchr_iter(b'\n', &bytes[skipped..]).map(|offset| skipped + offset) {
            let line_bytes = self.line_bytes + end - line_start;
            // No line of a head has only one byte, unless that is a carriage return.
            if line_bytes > 1 {
                self.partial_head_bytes += end + 1 - line_start;
            } else if self.heads < self.max_heads {
                (self.heads, self.partial_head_bytes) = (self.heads + 1, 0);
            } else {
                admitted = end;
                break;
            }
            (line_start, self.line_bytes) = (end + 1, 0);
        }
        self.line_bytes += admitted - line_start;
        self.partial_head_bytes += admitted - line_start;
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_head_is_never_completed_however_the_input_is_split() {
        for text in ["GET / HTTP/1.1\r\nA: b\r\n\r\n", "GET / HTTP/1.1\n\n"] {
            let input = text.repeat(3).into_bytes();
            for split in 0..2 * text.len() {
                let mut scanner = HeadScanner::new(1);
                let admitted = scanner.admit(&input[..split]) + scanner.admit(&input[split..]);
                assert_eq!((admitted, scanner.admit(&input[admitted..])), (2 * text.len() - 1, 0));
                scanner.restart();
                assert_eq!(scanner.admit(&input[admitted..]), text.len());
            }
        }
    }

    #[test]
    fn known_body_is_not_scanned() {
        let mut scanner = HeadScanner::new(1);
        scanner.restart_in_body(100);
        assert_eq!((scanner.admit(&[b'\n'; 110]), scanner.partial_head_bytes()), (101, 0));
    }
}
