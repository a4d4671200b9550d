//! A parser for the subset of server-sent events that the server writes: `event`, single-line `data`, `id` and
//! comments.

use super::lines::{LineReader, LineTooLong};

/// One block of the stream, terminated by an empty line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Block {
    pub event: String,
    pub data: String,
    pub id: String,
}

/// An incremental parser that turns chunks of bytes into blocks.
pub struct EventReader {
    lines: LineReader,
    block: Block,
}

impl EventReader {
    pub fn new(limit_bytes: usize) -> EventReader {
        EventReader { lines: LineReader::new(limit_bytes), block: Block::default() }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.lines.push(bytes);
    }

    /// Returns the next complete block, if one is buffered.
    pub fn next_block(&mut self) -> Result<Option<Block>, LineTooLong> {
        while let Some(line) = self.lines.next_line()? {
            if line.is_empty() {
                return Ok(Some(std::mem::take(&mut self.block)));
            }
            self.parse_line(&String::from_utf8_lossy(&line));
        }
        Ok(None)
    }

    /// Parses one line. A line without a colon is a field with an empty value; a leading colon marks a comment.
    fn parse_line(&mut self, line: &str) {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.trim_prefix(' ');
        let field = match name {
            "event" => &mut self.block.event,
            "data" => &mut self.block.data,
            "id" => &mut self.block.id,
            _ => return,
        };
        value.clone_into(field);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &str =
        "retry: 9\nid: 4\n\nevent: put\ndata: {\"a\": 1}\nid: 5\n\n: heartbeat\n\n";

    #[test]
    fn blocks_do_not_depend_on_chunk_boundaries() {
        let block = |event: &str, data: &str, id: &str| Block {
            event: event.to_owned(),
            data: data.to_owned(),
            id: id.to_owned(),
        };
        let expected = [block("", "", "4"), block("put", "{\"a\": 1}", "5"), block("", "", "")];
        for chunk_len in 1..STREAM.len() {
            let mut reader = EventReader::new(64);
            let mut found = Vec::new();
            for chunk in STREAM.as_bytes().chunks(chunk_len) {
                reader.push(chunk);
                while let Some(block) = reader.next_block().expect("the lines are within the limit")
                {
                    found.push(block);
                }
            }
            assert_eq!(found, expected, "in chunks of {chunk_len}");
        }
    }

    #[test]
    fn overlong_line_is_rejected() {
        let mut reader = EventReader::new(8);
        reader.push(b"data: 34");
        assert_eq!(reader.next_block(), Ok(None));
        reader.push(b"5");
        assert_eq!(reader.next_block(), Err(LineTooLong));
    }
}
