//! A scanner that measures JSON without allocating.
//!
//! A parsed document can be a hundred times larger than its text (`[{},{},…]`), so requests are measured before they
//! are parsed. The scanner does not validate; its counts are upper bounds for whatever a parser accepts.

/// The size of the JSON value scanned so far.
#[derive(Debug, Default)]
pub(crate) struct JsonShape {
    pub objects: usize,
    /// Elements of arrays and members of objects, at all levels.
    pub values: usize,
    pub max_depth: usize,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonShape {
    /// Measures the first value of `text`.
    pub(crate) fn measure(text: &[u8]) -> JsonShape {
        let mut shape = JsonShape::default();
        shape.scan(text);
        shape
    }

    /// Scans the next chunk. If the outermost object or array ends in it, stops there and returns the bytes consumed.
    pub(crate) fn scan(&mut self, chunk: &[u8]) -> Option<usize> {
        let mut at = 0;
        while at < chunk.len() {
            if self.is_in_string && !self.is_escaped {
                at += chunk[at..].iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
            }
            let byte = chunk[at];
            at += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                b',' => self.values += 1,
                b'{' | b'[' => {
                    self.objects += usize::from(byte == b'{');
                    self.values += 1;
                    self.depth += 1;
                    self.max_depth = self.max_depth.max(self.depth);
                }
                b'}' | b']' if self.depth <= 1 => return Some(at),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_skipped_across_chunk_boundaries() {
        let text = br#"{"a":"},[\"{\\","b":[{},1]} {"#;
        for chunk_bytes in 1..=text.len() {
            let mut shape = JsonShape::default();
            let mut chunks = text.chunks(chunk_bytes).enumerate();
            let end = chunks.find_map(|(n, chunk)| Some(n * chunk_bytes + shape.scan(chunk)?));
            assert_eq!(end, Some(text.len() - 2));
            assert_eq!((shape.objects, shape.values, shape.max_depth), (2, 5, 3));
        }
    }
}
