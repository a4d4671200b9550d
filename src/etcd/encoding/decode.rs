//! Decoding of request bodies into messages, for gRPC and JSON, unary and streaming.
//!
//! The buffer of a message grows with the bytes that have arrived, not with the length that the client announced, and
//! each growth is charged to the byte budget. If that is short, the reader waits for the memory of the whole message. Repeated fields are counted and charged before they are decoded
//! (see [`wire`]).

mod reader;

use std::io::Read;

use bytes::{Buf, Bytes};
use flate2::bufread::MultiGzDecoder;
use http::{HeaderMap, Request};
use prost::Message;
use tonic::Status;

pub(crate) use self::reader::Reader;
use super::json::{self, Json};
use super::wire;
use crate::etcd::error::{self, EtcdError};
use crate::etcd::kv::convert::{self, MAX_TOTAL_ITEMS};
use crate::etcd::rpc::gateway;
use crate::frontend::admission::{ArrivingBody, MemoryHold};
use crate::frontend::json_shape::JsonShape;

/// The prefix of a gRPC message: a compression flag and a 32-bit length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The factor by which the buffer of a message grows.
const GROWTH_FACTOR: usize = 4;

/// The maximum number of JSON objects in a request. Each operation of a transaction takes two.
const MAX_JSON_OBJECTS: usize = 2 * MAX_TOTAL_ITEMS + 1;

/// The maximum number of JSON values in a request: enough for the largest transaction with every field set.
const MAX_JSON_VALUES: usize = 16 * MAX_TOTAL_ITEMS;

/// The maximum nesting depth that serde_json parses. A nested transaction takes three levels.
const MAX_JSON_DEPTH: usize = 127;

/// The memory charged for a decoded JSON value other than an object. The worst case is a `String` in a list with spare
/// capacity.
const JSON_VALUE_BYTES: usize = 2 * size_of::<String>();

/// Returns the length of `len_bytes` in base64.
pub(crate) fn base64_len(len_bytes: usize) -> usize {
    len_bytes.div_ceil(3) * 4
}

/// The division of a body into messages.
pub(crate) enum Framing {
    Grpc {
        prefix: [u8; PREFIX_BYTES],
        filled: usize,
        is_gzip: bool,
    },
    /// The whole body is one JSON message.
    JsonDocument,
    /// JSON messages follow each other, optionally separated by white space.
    JsonSequence {
        shape: JsonShape,
        is_first: bool,
    },
}

impl Framing {
    pub(crate) fn grpc(headers: &HeaderMap) -> Framing {
        let is_gzip = headers.get("grpc-encoding").is_some_and(|encoding| encoding == "gzip");
        Framing::Grpc { prefix: [0; PREFIX_BYTES], filled: 0, is_gzip }
    }

    pub(crate) fn json_sequence() -> Framing {
        Framing::JsonSequence { shape: JsonShape::default(), is_first: true }
    }
}

/// Assembles messages from the chunks of a body.
pub(crate) struct Decoder {
    framing: Framing,
    /// The maximum size of a message in bytes, in protobuf encoding.
    limit: usize,
    /// The incomplete message.
    buffer: Vec<u8>,
    /// The memory of that, and of the last complete message.
    arriving: ArrivingBody,
    hold: MemoryHold,
    /// The memory for which the reader must wait before it passes more of the message.
    awaited_bytes: Option<usize>,
    deferred: Option<Deferred>,
}

/// A complete message for whose decoded form there was no memory.
struct Deferred {
    bytes: Bytes,
    encoding: Encoding,
    needed_bytes: usize,
}

#[derive(Clone, Copy)]
enum Encoding {
    Protobuf,
    Gzip,
    Json,
}

impl Decoder {
    pub(crate) fn new(framing: Framing, limit: usize, hold: MemoryHold) -> Decoder {
        let arriving = ArrivingBody::new(&hold);
        Decoder {
            framing,
            limit,
            buffer: Vec::new(),
            arriving,
            hold,
            awaited_bytes: None,
            deferred: None,
        }
    }

    /// Creates the decoder for the body of a streaming call.
    pub(crate) fn for_stream<B>(request: &Request<B>, limit: usize, hold: MemoryHold) -> Decoder {
        let framing = if gateway::is_gateway_request(request) {
            Framing::json_sequence()
        } else {
            Framing::grpc(request.headers())
        };
        Decoder::new(framing, limit, hold)
    }

    /// Consumes `chunk` up to the end of the next message. Returns `None` if the message continues in the next chunk.
    pub(crate) fn decode<Q>(&mut self, chunk: &mut Bytes) -> Result<Option<Q>, Status>
    where
        Q: Message + Json + Default + 'static,
    {
        match &mut self.framing {
            Framing::Grpc { prefix, filled, is_gzip } => {
                let consumed = chunk.len().min(PREFIX_BYTES - *filled);
                chunk.copy_to_slice(&mut prefix[*filled..][..consumed]);
                *filled += consumed;
                if *filled < PREFIX_BYTES {
                    return Ok(None);
                }
                let (is_compressed, len_bytes) = parse_prefix(*prefix, *is_gzip, self.limit)?;
                let missing = len_bytes - self.buffer.len();
                let consumed = chunk.len().min(missing);
                if consumed == missing {
                    *filled = 0;
                }
                self.append(
                    &chunk[..consumed],
                    len_bytes,
                    len_bytes + wire::usual_lists_bytes::<Q>(),
                );
                chunk.advance(consumed);
                let encoding = if is_compressed { Encoding::Gzip } else { Encoding::Protobuf };
                if consumed == missing { self.parse_buffer(encoding) } else { Ok(None) }
            }
            Framing::JsonDocument => {
                self.append_json(&std::mem::take(chunk))?;
                Ok(None)
            }
            Framing::JsonSequence { shape, is_first } => {
                if self.buffer.is_empty() {
                    chunk.advance(chunk.len() - chunk.trim_ascii_start().len());
                }
                let end = shape.scan(chunk);
                if end.is_some() {
                    (*shape, *is_first) = (JsonShape::default(), false);
                }
                let text = chunk.split_to(end.unwrap_or(chunk.len()));
                self.append_json(&text)?;
                end.map_or(Ok(None), |_| self.parse_buffer(Encoding::Json))
            }
        }
    }

    /// Handles the end of the body. An empty JSON body is one empty message.
    pub(crate) fn finish<Q: Message + Json + Default + 'static>(
        &mut self,
    ) -> Result<Option<Q>, Status> {
        match self.framing {
            Framing::Grpc { filled: 0, .. } => Ok(None),
            Framing::Grpc { .. } => Err(truncated()),
            Framing::JsonSequence { is_first: false, .. } if self.buffer.is_empty() => Ok(None),
            Framing::JsonDocument | Framing::JsonSequence { .. } => {
                self.parse_buffer(Encoding::Json)
            }
        }
    }

    /// Returns the length of the incomplete message, if its framing tells.
    fn message_bytes(&self) -> Option<usize> {
        match self.framing {
            Framing::Grpc { prefix: [_, length @ ..], filled: PREFIX_BYTES, .. } => {
                Some(u32::from_be_bytes(length) as usize)
            }
            _ => None,
        }
    }

    /// Appends to a message of at most `max_bytes`, which takes up to `peak_bytes` while it is decoded.
    fn append(&mut self, bytes: &[u8], max_bytes: usize, peak_bytes: usize) {
        let len_bytes = self.buffer.len() + bytes.len();
        if len_bytes > self.buffer.capacity() {
            let mut capacity =
                (GROWTH_FACTOR * self.buffer.capacity()).min(max_bytes).max(len_bytes);
            if self.arriving.held_bytes() >= peak_bytes {
                capacity = max_bytes;
            } else if !self.arriving.try_cover_part(capacity) {
                (capacity, self.awaited_bytes) = (len_bytes, Some(peak_bytes));
            }
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
        self.buffer.extend_from_slice(bytes);
    }

    fn append_json(&mut self, text: &[u8]) -> Result<(), Status> {
        let max_bytes = base64_len(self.limit);
        if self.buffer.len() + text.len() > max_bytes {
            return Err(EtcdError::TooLarge.into());
        }
        self.append(text, max_bytes, max_bytes + self.limit);
        Ok(())
    }

    fn parse_buffer<Q>(&mut self, encoding: Encoding) -> Result<Option<Q>, Status>
    where
        Q: Message + Json + Default + 'static,
    {
        (self.awaited_bytes, self.hold) = (None, self.arriving.finish());
        let bytes = std::mem::take(&mut self.buffer);
        self.parse(bytes.into(), encoding)
    }

    /// Parses a complete message, or defers it.
    fn parse<Q>(&mut self, bytes: Bytes, encoding: Encoding) -> Result<Option<Q>, Status>
    where
        Q: Message + Json + Default + 'static,
    {
        let parsed = match encoding {
            Encoding::Protobuf => wire::decode(bytes.clone(), &mut self.hold),
            Encoding::Gzip => {
                self.decompress(&bytes).and_then(|plain| wire::decode(plain.into(), &mut self.hold))
            }
            Encoding::Json => self.parse_json(&bytes),
        };
        let Some(refused_bytes) = self.hold.take_refused_bytes() else { return parsed.map(Some) };
        // The whole need is unknown until the message is parsed, so each attempt gets more than the last one lacked.
        let more_bytes =
            (GROWTH_FACTOR * refused_bytes.saturating_sub(bytes.len())).min(self.limit);
        self.deferred =
            Some(Deferred { bytes, encoding, needed_bytes: refused_bytes + more_bytes });
        Ok(None)
    }

    /// Returns the decompressed content, to which the limit applies as well.
    fn decompress(&mut self, compressed: &[u8]) -> Result<Vec<u8>, Status> {
        let (mut gzip, mut plain) = (MultiGzDecoder::new(compressed), Vec::new());
        let mut chunk = [0; 16 * 1024];
        loop {
            let len_bytes = gzip.read(&mut chunk).map_err(|error| {
                Status::internal(format!(
                    "grpc: failed to decompress the received message: {error}"
                ))
            })?;
            if len_bytes == 0 {
                return Ok(plain);
            }
            if plain.len() + len_bytes > self.limit {
                return Err(error::message_too_large(format!(
                    "grpc: received message after decompression larger than max {}",
                    self.limit
                )));
            }
            let held_bytes = compressed.len() + plain.len() + len_bytes;
            self.hold.grow(held_bytes).map_err(error::from_refusal)?;
            plain.extend_from_slice(&chunk[..len_bytes]);
        }
    }

    fn parse_json<Q: Json + Default>(&mut self, text: &[u8]) -> Result<Q, Status> {
        let JsonShape { objects, values, max_depth, .. } = JsonShape::measure(text);
        if max_depth > MAX_JSON_DEPTH {
            return Err(error::invalid(format_args!(
                "the request is nested too deeply: unlike etcd, ConureDB reads at most {MAX_JSON_DEPTH} levels of JSON, \
                 or 41 nested transactions; gRPC allows 127"
            )));
        }
        if objects > MAX_JSON_OBJECTS || values > MAX_JSON_VALUES {
            return Err(convert::too_many_in_total());
        }
        let lists_bytes = objects * wire::ITEM_BYTES + values * JSON_VALUE_BYTES;
        self.hold.grow(text.len() + lists_bytes).map_err(error::from_refusal)?;
        self.hold.shrink(text.len() + lists_bytes);
        json::parse(text).map_err(|error| {
            let prefix = if error.is_data() { "" } else { "the body is not valid JSON: " };
            Status::invalid_argument(format!("{prefix}{error}"))
        })
    }
}

/// Returns whether the message is compressed, and its length.
fn parse_prefix(
    [flag, len @ ..]: [u8; PREFIX_BYTES],
    is_gzip: bool,
    limit: usize,
) -> Result<(bool, usize), Status> {
    let len_bytes = u32::from_be_bytes(len) as usize;
    match flag {
        2.. => Err(Status::internal(format!("invalid compression flag {flag} in a gRPC message"))),
        1 if !is_gzip => Err(Status::unimplemented(
            "the request is compressed, but grpc-encoding is not gzip, the only supported encoding",
        )),
        // This is the error text of grpc-go, which client programs match on.
        _ if len_bytes > limit => Err(error::message_too_large(format!(
            "grpc: received message larger than max ({len_bytes} vs. {limit})"
        ))),
        _ => Ok((flag == 1, len_bytes)),
    }
}

fn truncated() -> Status {
    Status::internal("the request ended before its message was complete")
}
