//! The frame format of the peer protocol.
//!
//! ```text
//! offset  bytes  field
//!      0      4  length of the payload, little-endian
//!      4      4  CRC-32 (IEEE) over bytes 8..16 and the payload
//!      8      1  kind: 1 handshake, 2 request, 3 response
//!      9      7  request number, 56 bits, little-endian; a response repeats its request's
//!     16      …  payload
//! ```
//!
//! The length is checked against the reader's limit before anything is allocated, and the buffer then grows only as
//! bytes arrive. The checksum detects corruption, not tampering.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The size of the frame header.
pub const HEADER_BYTES: usize = 16;

/// The maximum payload size after the handshake.
pub const MAX_PAYLOAD_BYTES: usize = crate::codec::MAX_ENCODED_BYTES;

/// The maximum payload size from an unauthenticated peer. A handshake needs a few hundred bytes.
pub const MAX_HANDSHAKE_BYTES: usize = 4 * 1024;

/// The approximate limit up to which queued frames are coalesced into one system call.
pub const BATCH_BYTES: usize = 64 * 1024;

/// The maximum capacity of a write buffer that is kept for reuse.
const MAX_REUSED_BUFFER_BYTES: usize = 256 * 1024;

/// The size of the read buffer at both ends, so that a small frame costs one system call instead of three.
pub const READ_BUFFER_BYTES: usize = 32 * 1024;

/// The maximum memory that is reserved for payload bytes that have not arrived yet. Most log entries fit in one step,
/// together with the request that carries them, so they need no reallocation.
const READ_STEP_BYTES: usize = 1024 * 1024;

/// The number of a *receipt*: an empty response which says that more bytes of a large request have arrived. No request has it.
pub(crate) const RECEIPT_NUMBER: u64 = 0;

/// Request numbers wrap at 56 bits: at a million requests a second, after 2,000 years.
const NUMBER_BITS: u32 = 56;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Handshake = 1,
    Request = 2,
    Response = 3,
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: Kind,
    pub number: u64,
    pub payload: Bytes,
}

/// The error from reading a frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the connection was closed")]
    Closed,
    #[error("a frame of {len_bytes} bytes exceeds the limit of {max_bytes} bytes")]
    TooLarge { len_bytes: usize, max_bytes: usize },
    #[error(
        "invalid frame type {0}: not a ConureDB Raft connection (wrong port?), or the data is corrupt"
    )]
    UnknownKind(u8),
    #[error(
        "frame checksum mismatch: the data is corrupt, or the remote end is not a ConureDB node"
    )]
    Checksum,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl FrameError {
    /// Returns whether the other end has closed or reset the connection instead of sending a frame.
    pub(crate) fn is_hangup(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset};
        match self {
            FrameError::Io(error) => {
                matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset)
            }
            error => matches!(error, FrameError::Closed),
        }
    }
}

fn checksum(meta: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(meta);
    hasher.update(payload);
    hasher.finalize()
}

/// Appends `frame` to `buffer`. Fails if the payload exceeds [`MAX_PAYLOAD_BYTES`].
pub fn put(buffer: &mut BytesMut, frame: &Frame) -> io::Result<()> {
    put_header(buffer, frame)?;
    buffer.put_slice(&frame.payload);
    Ok(())
}

fn put_header(buffer: &mut BytesMut, frame: &Frame) -> io::Result<()> {
    let length = u32::try_from(frame.payload.len())
        .ok()
        .filter(|&length| length as usize <= MAX_PAYLOAD_BYTES)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "frame payload too large"))?;
    let meta = (frame.kind as u64 | (frame.number << 8)).to_le_bytes();
    buffer.put_u32_le(length);
    buffer.put_u32_le(checksum(&meta, &frame.payload));
    buffer.put_slice(&meta);
    Ok(())
}

/// A batch of frames for one write. A large payload ends the batch and is written without being copied.
#[derive(Default)]
pub struct Outgoing {
    buffer: BytesMut,
    large_payload: Bytes,
}

impl Outgoing {
    pub fn has_room(&self) -> bool {
        self.buffer.len() + self.large_payload.len() < BATCH_BYTES
    }

    /// Adds a frame. `has_room` must be true.
    pub fn add(&mut self, frame: Frame) -> io::Result<()> {
        assert!(self.has_room(), "cannot add a frame to a full batch");
        if frame.payload.len() < BATCH_BYTES {
            return put(&mut self.buffer, &frame);
        }
        put_header(&mut self.buffer, &frame)?;
        self.large_payload = frame.payload;
        Ok(())
    }

    /// Writes all frames and empties the batch.
    pub async fn write(&mut self, writer: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let large_payload = std::mem::take(&mut self.large_payload);
        writer.write_all_buf(&mut Buf::chain(&self.buffer[..], large_payload)).await?;
        self.buffer.clear();
        writer.flush().await
    }
}

/// Writes and clears `buffer`. Frees its memory if a large frame has made it grow.
pub async fn write_all(
    writer: &mut (impl AsyncWrite + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<()> {
    writer.write_all(buffer).await?;
    writer.flush().await?;
    match buffer.capacity() > MAX_REUSED_BUFFER_BYTES {
        true => *buffer = BytesMut::new(),
        false => buffer.clear(),
    }
    Ok(())
}

/// Writes a single frame.
pub async fn write(writer: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    put(&mut buffer, frame)?;
    write_all(writer, &mut buffer).await
}

/// A frame whose header has been read but whose payload has not.
pub struct FrameHeader {
    pub len_bytes: usize,
    crc: u32,
    meta: [u8; 8],
    kind: Kind,
}

/// Reads a header. Returns `Closed` if the stream ends before its first byte.
pub async fn read_header(
    reader: &mut (impl AsyncRead + Unpin),
    max_bytes: usize,
) -> Result<FrameHeader, FrameError> {
    let mut header = [0; HEADER_BYTES];
    if reader.read(&mut header[..1]).await? == 0 {
        return Err(FrameError::Closed);
    }
    reader.read_exact(&mut header[1..]).await?;
    let field = |at: usize| {
        u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
    };
    let len_bytes = field(0) as usize;
    let kind = match header[8] {
        1 => Kind::Handshake,
        2 => Kind::Request,
        3 => Kind::Response,
        other => return Err(FrameError::UnknownKind(other)),
    };
    if len_bytes > max_bytes {
        return Err(FrameError::TooLarge { len_bytes, max_bytes });
    }
    let mut meta = [0; 8];
    meta.copy_from_slice(&header[8..]);
    Ok(FrameHeader { len_bytes, crc: field(4), meta, kind })
}

/// Reads the payload that [`read_header`] announced, and verifies the checksum.
pub(crate) async fn read_payload(
    reader: &mut (impl AsyncRead + Unpin),
    header: FrameHeader,
) -> Result<Frame, FrameError> {
    let mut payload = BytesMut::new();
    while payload.len() < header.len_bytes {
        let step = READ_STEP_BYTES.min(header.len_bytes - payload.len());
        if payload.len() == payload.capacity() {
            payload.reserve(step);
        }
        if reader.read_buf(&mut (&mut payload).limit(step)).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
    }
    if checksum(&header.meta, &payload) != header.crc {
        return Err(FrameError::Checksum);
    }
    let number = u64::from_le_bytes(header.meta) >> 8;
    Ok(Frame { kind: header.kind, number, payload: payload.freeze() })
}

/// Reads one frame with a payload of at most `max_bytes`.
pub async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    max_bytes: usize,
) -> Result<Frame, FrameError> {
    let header = read_header(reader, max_bytes).await?;
    read_payload(reader, header).await
}

/// Returns the request number after `number`.
pub fn next_number(number: u64) -> u64 {
    number % ((1 << NUMBER_BITS) - 1) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: &'static [u8]) -> Frame {
        Frame { kind: Kind::Request, number: 77, payload: Bytes::from_static(payload) }
    }

    async fn encoded(frame: &Frame) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut bytes, frame).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn consecutive_frames_round_trip() {
        let mut bytes = encoded(&frame(b"one")).await;
        bytes.extend(encoded(&frame(b"")).await);
        let mut reader = &bytes[..];
        assert_eq!(read(&mut reader, 3).await.unwrap(), frame(b"one"));
        assert_eq!(read(&mut reader, 3).await.unwrap(), frame(b""));
        std::assert_matches!(read(&mut reader, 3).await, Err(FrameError::Closed));
    }

    #[tokio::test]
    async fn small_and_large_frames_round_trip_through_a_small_buffer() {
        let lengths = [5, BATCH_BYTES, 0, BATCH_BYTES - 1, 7, 2 * READ_STEP_BYTES + 1, 9];
        let frames = lengths.map(|len| Frame {
            payload: (0..len).map(|at| (at % 251) as u8).collect(),
            ..frame(b"")
        });
        let (mut near, mut far) = tokio::io::duplex(1_000);
        let send = async {
            let mut outgoing = Outgoing::default();
            for frame in &frames {
                if !outgoing.has_room() {
                    outgoing.write(&mut near).await.unwrap();
                }
                outgoing.add(frame.clone()).unwrap();
            }
            outgoing.write(&mut near).await.unwrap();
        };
        let receive = async {
            for frame in &frames {
                assert!(read(&mut far, MAX_PAYLOAD_BYTES).await.unwrap() == *frame);
            }
        };
        tokio::join!(send, receive);
    }

    #[tokio::test]
    async fn bit_flips_and_truncation_are_detected() {
        let bytes = encoded(&frame(b"payload")).await;
        for bit in 0..bytes.len() * 8 {
            let mut corrupt = bytes.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&mut &corrupt[..], 64).await.is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(read(&mut &bytes[..len], 64).await.is_err(), "truncated at {len}");
        }
    }

    #[tokio::test]
    async fn oversized_frame_is_refused_from_its_header() {
        let mut header = [0xff; HEADER_BYTES];
        header[8] = 2;
        let refused = read(&mut &header[..], MAX_PAYLOAD_BYTES).await;
        std::assert_matches!(refused, Err(FrameError::TooLarge { .. }));
        let http = read(&mut &b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], MAX_HANDSHAKE_BYTES).await;
        assert!(http.is_err());
    }
}
