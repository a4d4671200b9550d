//! What clients of before etcd 3.5 call a server.
//!
//! Where they ask one endpoint alone, as `etcdctl endpoint status` and `defrag` do, they send its URL as `:authority`, if it was
//! given as one. A member list has URLs, so that is how `--cluster` asks. etcd takes it. Here the library refuses the request, since
//! no authority has a slash, and nobody reads the authority after that.
//!
//! So `://` is made `B33` on its way in. In the Huffman code of HPACK these are as long, and have all bits that `://` has and
//! some more: no length changes, and no byte has to wait for another.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a connection of HTTP/2 begins with.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Length u24, type u8, flags u8, stream u32; big-endian.
const FRAME_HEADER_BYTES: usize = 9;

const HEADERS: u8 = 1;

/// `:authority` as a new entry of the table of headers.
const NEW_AUTHORITY: u8 = 0x41;

/// A byte that is looked for, and the bits that it gets.
struct Step {
    mask: u8,
    is: u8,
    set: u8,
}

const fn step(mask: u8, is: u8, set: u8) -> Step {
    Step { mask, is, set }
}

/// A new authority, its length in Huffman code, and `http://` or `https://`.
const URLS: [[Step; 8]; 2] = [
    [
        step(0xff, NEW_AUTHORITY, 0),
        step(0x80, 0x80, 0),
        step(0xff, 0x9d, 0),
        step(0xff, 0x29, 0),
        step(0xff, 0xae, 0),
        step(0xff, 0xe3, 0x08),
        step(0xff, 0x0c, 0x20),
        step(0x80, 0x00, 0x80),
    ],
    [
        step(0xff, NEW_AUTHORITY, 0),
        step(0x80, 0x80, 0),
        step(0xff, 0x9d, 0),
        step(0xff, 0x29, 0),
        step(0xff, 0xad, 0),
        step(0xff, 0x17, 0),
        step(0xff, 0x18, 0x41),
        step(0xfc, 0x60, 0x04),
    ],
];

/// Where in a connection the next byte stands.
enum At {
    /// Behind so many bytes of the preface.
    Preface(usize),
    /// Behind so many of a frame's header.
    Header([u8; FRAME_HEADER_BYTES], usize),
    /// In a frame that is passed over, and has so many left.
    Frame(usize),
    /// In one of headers, with how much of each URL was found.
    Headers(usize, [usize; URLS.len()]),
    /// In a connection of HTTP/1.1.
    Other,
}

impl At {
    fn frame() -> At {
        At::Header([0; FRAME_HEADER_BYTES], 0)
    }

    /// Goes on behind these bytes, in which URLs are mended.
    fn pass(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let (next, taken) = match self {
                At::Other => return,
                At::Preface(seen) if bytes[0] != PREFACE[*seen] => (At::Other, 0),
                At::Preface(seen) if *seen + 1 < PREFACE.len() => (At::Preface(*seen + 1), 1),
                At::Preface(_) => (At::frame(), 1),
                At::Header(header, seen) => {
                    let taken = bytes.len().min(FRAME_HEADER_BYTES - *seen);
                    header[*seen..][..taken].copy_from_slice(&bytes[..taken]);
                    let len_bytes = u32::from_be_bytes([0, header[0], header[1], header[2]]);
                    let next = match *seen + taken < FRAME_HEADER_BYTES {
                        true => At::Header(*header, *seen + taken),
                        false if header[3] == HEADERS => {
                            At::Headers(len_bytes as usize, Default::default())
                        }
                        false => At::Frame(len_bytes as usize),
                    };
                    (next, taken)
                }
                At::Frame(0) | At::Headers(0, _) => (At::frame(), 0),
                At::Frame(left) => {
                    let taken = bytes.len().min(*left);
                    (At::Frame(*left - taken), taken)
                }
                At::Headers(left, found) => {
                    let taken = bytes.len().min(*left);
                    mend(&mut bytes[..taken], found);
                    (At::Headers(*left - taken, *found), taken)
                }
            };
            *self = next;
            bytes = &mut bytes[taken..];
        }
    }
}

/// Mends the next bytes of headers.
fn mend(bytes: &mut [u8], found: &mut [usize; URLS.len()]) {
    for byte in bytes {
        if *byte == NEW_AUTHORITY || *found != [0; URLS.len()] {
            *byte |= look(*byte, found);
        }
    }
}

/// Looks at the next byte of headers; says which bits it gets.
fn look(byte: u8, found: &mut [usize; URLS.len()]) -> u8 {
    let mut set = 0;
    for (url, found) in URLS.iter().zip(found) {
        let Step { mask, is, set: bits } = url[*found];
        *found = match byte & mask == is {
            true => {
                set |= bits;
                (*found + 1) % url.len()
            }
            false => usize::from(byte == NEW_AUTHORITY),
        };
    }
    set
}

/// A connection on which a server may be called by its URL.
pub struct Mended<S> {
    stream: S,
    at: At,
}

impl<S> Mended<S> {
    pub fn new(stream: S) -> Mended<S> {
        Mended { stream, at: At::Preface(0) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Mended<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.at.pass(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Mended<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `:authority` with `http://1` and `https://1`, and with `B33` in place of `://`.
    const HTTP: ([u8; 8], [u8; 8]) = (
        [0x41, 0x86, 0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x04],
        [0x41, 0x86, 0x9d, 0x29, 0xae, 0xeb, 0x2c, 0x84],
    );
    const HTTPS: ([u8; 8], [u8; 8]) = (
        [0x41, 0x87, 0x9d, 0x29, 0xad, 0x17, 0x18, 0x60],
        [0x41, 0x87, 0x9d, 0x29, 0xad, 0x17, 0x59, 0x64],
    );

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, 4, 0, 0, 0, 1], payload].concat()
    }

    fn passed(bytes: &[u8], at_once: usize) -> Vec<u8> {
        let (mut bytes, mut at) = (bytes.to_vec(), At::Preface(0));
        bytes.chunks_mut(at_once).for_each(|part| at.pass(part));
        bytes
    }

    #[test]
    fn a_url_is_mended_in_headers_and_nowhere_else() {
        let conversation = |http: &[u8], https: &[u8]| {
            let (settings, data) = (frame(4, &[]), frame(0, &HTTP.0));
            let (first, second) = ([&[0x83, 0x86], http].concat(), [https, &[0x41]].concat());
            [PREFACE, &settings, &frame(1, &first), &data, &frame(1, &second), &data].concat()
        };
        let (sent, mended) = (conversation(&HTTP.0, &HTTPS.0), conversation(&HTTP.1, &HTTPS.1));
        for at_once in [1, 2, 7, sent.len()] {
            assert_eq!(passed(&sent, at_once), mended, "{at_once} bytes at once");
        }
        let plain = [b"POST / HTTP/1.1\r\n\r\n", &sent[PREFACE.len()..]].concat();
        assert_eq!(passed(&plain, 5), plain);
    }
}
