//! The input of an HTTP/2 connection to the etcd API, as the `:authority` filter sees it.

use conuredb::etcd::fuzzing::filter_authority;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Filters the input in two forms: as a sequence of frames, and as the header block of one frame. The result must not
/// depend on how the bytes are split into chunks, and filtering the output again must change nothing.
pub fn decode(input: &[u8]) {
    let block = &input[..input.len().min(16 * 1024)];
    let headers = [&(block.len() as u32).to_be_bytes()[1..], &[1, 4, 0, 0, 0, 1], block].concat();
    for frames in [input, &headers[..]] {
        let connection = [PREFACE, frames].concat();
        let filtered = filter_authority(&connection, usize::MAX);
        for chunk_bytes in [1, 13] {
            assert!(
                filter_authority(&connection, chunk_bytes) == filtered,
                "chunking changed the result"
            );
        }
        assert!(
            filter_authority(&filtered, usize::MAX) == filtered,
            "a second pass changed the output"
        );
    }
}
