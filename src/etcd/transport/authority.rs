//! A filter on the input of an HTTP/2 connection that makes every `:authority` acceptable.
//!
//! etcd ignores this header, and its clients send values that are not URI authorities: `http://host:2379`,
//! `#initially=[host:2379]`, or a list of addresses. The h2 crate resets such streams and has no option to allow them.
//! So the filter parses each header block and replaces the offending characters (see [`hpack`]). All other bytes pass
//! unchanged and without a copy.
//!
//! It also drops empty `DATA` frames that do not end their stream. They mean nothing, but h2 closes a connection after a hundred.
//!
//! The filter rejects nothing. When it meets input that it cannot parse it turns itself off, and h2 reports the error.

mod hpack;

use bytes::{Buf, BytesMut};

use self::hpack::Rewriter;

/// The first bytes of an HTTP/2 connection.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of a frame header: length (u24), type (u8), flags (u8) and stream ID (u32), all big-endian.
pub(super) const FRAME_HEADER_BYTES: usize = 9;

/// The default of `SETTINGS_MAX_FRAME_SIZE`, which this server does not raise.
const MAX_FRAME_BYTES: usize = 16 * 1024;

/// Limits for buffering one header block. Both are above what h2 accepts with the largest `limits.max_header_bytes`.
const MAX_BLOCK_BYTES: usize = 256 * 1024;
const MAX_BLOCK_FRAMES: usize = 64;

const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;

const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The stream dependency and weight of a `HEADERS` frame with [`PRIORITY`].
const PRIORITY_BYTES: usize = 5;

/// The state of the filter, independent of any I/O.
#[derive(Default)]
pub(crate) struct Filter {
    parser: Parser,
    /// Input that ends in the middle of a frame header or a header block.
    incomplete: BytesMut,
    /// Filtered bytes that have not been read.
    pub output: BytesMut,
}

impl Filter {
    /// Filters the next chunk. Returns the number of leading bytes that the caller can use unchanged. The filtered form
    /// of the remaining bytes is appended to `output`.
    pub(crate) fn feed(&mut self, chunk: &[u8]) -> usize {
        let mut passed = 0;
        while self.incomplete.is_empty() && passed < chunk.len() {
            match self.parser.step(&chunk[passed..]) {
                Step::Pass(len_bytes) => passed += len_bytes,
                Step::Replace(len_bytes, frames) => {
                    self.output.extend_from_slice(&frames);
                    self.buffer(&chunk[passed + len_bytes..]);
                    return passed;
                }
                Step::Incomplete => break,
            }
        }
        if passed < chunk.len() {
            self.buffer(&chunk[passed..]);
        }
        passed
    }

    fn buffer(&mut self, bytes: &[u8]) {
        self.incomplete.extend_from_slice(bytes);
        while !self.incomplete.is_empty() {
            match self.parser.step(&self.incomplete) {
                Step::Pass(len_bytes) => {
                    self.output.extend_from_slice(&self.incomplete[..len_bytes]);
                    self.incomplete.advance(len_bytes);
                }
                Step::Replace(len_bytes, frames) => {
                    self.output.extend_from_slice(&frames);
                    self.incomplete.advance(len_bytes);
                }
                Step::Incomplete => return,
            }
        }
        self.incomplete = BytesMut::new();
    }
}

/// The action for the leading bytes of the input.
enum Step {
    Pass(usize),
    Replace(usize, Vec<u8>),
    /// Nothing can be decided before more input arrives.
    Incomplete,
}

#[derive(Default)]
struct Parser {
    preface_bytes: usize,
    /// The remaining bytes of a frame that passes unparsed.
    skip_bytes: usize,
    is_off: bool,
    rewriter: Rewriter,
}

impl Parser {
    fn step(&mut self, input: &[u8]) -> Step {
        if self.is_off {
            return Step::Pass(input.len());
        }
        if let Some(expected) = PREFACE.get(self.preface_bytes) {
            self.is_off = input[0] != *expected;
            self.preface_bytes += 1;
            return Step::Pass(1);
        }
        if self.skip_bytes == 0 {
            let Some(header) = FrameHeader::parse(input) else { return Step::Incomplete };
            if header.kind == HEADERS {
                return self.header_block(header, input).unwrap_or_else(|| {
                    self.is_off = true;
                    Step::Pass(input.len())
                });
            }
            if matches!(header, FrameHeader { kind: DATA, len_bytes: 0, flags: 0, .. }) {
                return Step::Replace(FRAME_HEADER_BYTES, Vec::new());
            }
            self.skip_bytes = FRAME_HEADER_BYTES + header.len_bytes;
        }
        let len_bytes = self.skip_bytes.min(input.len());
        self.skip_bytes -= len_bytes;
        Step::Pass(len_bytes)
    }

    /// Handles a `HEADERS` frame and its `CONTINUATION` frames. Returns `None` if they are malformed or too large.
    fn header_block(&mut self, first: FrameHeader, input: &[u8]) -> Option<Step> {
        let (mut header, mut end) = (first, 0);
        for frames in 1.. {
            end += FRAME_HEADER_BYTES + header.len_bytes;
            if header.len_bytes > MAX_FRAME_BYTES
                || end > MAX_BLOCK_BYTES
                || frames > MAX_BLOCK_FRAMES
            {
                return None;
            }
            let Some(rest) = input.get(end..) else { return Some(Step::Incomplete) };
            if header.flags & END_HEADERS != 0 {
                break;
            }
            let Some(next) = FrameHeader::parse(rest) else { return Some(Step::Incomplete) };
            if next.kind != CONTINUATION || next.stream != first.stream {
                return None;
            }
            header = next;
        }

        let (payload, mut rest) = input[FRAME_HEADER_BYTES..end].split_at(first.len_bytes);
        let (priority, fragment) = split_headers_payload(payload, first.flags)?;
        let mut block = std::borrow::Cow::Borrowed(fragment);
        while let Some(header) = FrameHeader::parse(rest) {
            let (fragment, next) = rest[FRAME_HEADER_BYTES..].split_at(header.len_bytes);
            block.to_mut().extend_from_slice(fragment);
            rest = next;
        }
        Some(match self.rewriter.rewrite(&block).ok()? {
            Some(block) => Step::Replace(end, into_frames(first, &[priority, &block].concat())),
            None => Step::Pass(end),
        })
    }
}

#[derive(Clone, Copy)]
struct FrameHeader {
    len_bytes: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl FrameHeader {
    fn parse(input: &[u8]) -> Option<FrameHeader> {
        let [high, middle, low, kind, flags, stream @ ..] =
            *input.first_chunk::<FRAME_HEADER_BYTES>()?;
        let len_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(FrameHeader { len_bytes, kind, flags, stream })
    }
}

/// Returns the priority fields and the block fragment of a `HEADERS` frame, without its padding.
fn split_headers_payload(mut payload: &[u8], flags: u8) -> Option<(&[u8], &[u8])> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    payload.split_at_checked(if flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 })
}

/// Encodes `payload` as an unpadded `HEADERS` frame like `first`, followed by `CONTINUATION` frames if necessary.
fn into_frames(first: FrameHeader, mut payload: &[u8]) -> Vec<u8> {
    let (mut kind, mut flags) = (HEADERS, first.flags & !(PADDED | END_HEADERS));
    let mut frames = Vec::with_capacity(FRAME_HEADER_BYTES + payload.len());
    loop {
        let (fragment, rest) = payload.split_at(payload.len().min(MAX_FRAME_BYTES));
        frames.extend_from_slice(&(fragment.len() as u32).to_be_bytes()[1..]);
        frames.extend([kind, if rest.is_empty() { flags | END_HEADERS } else { flags }]);
        frames.extend(first.stream);
        frames.extend_from_slice(fragment);
        if rest.is_empty() {
            return frames;
        }
        (kind, flags, payload) = (CONTINUATION, 0, rest);
    }
}
