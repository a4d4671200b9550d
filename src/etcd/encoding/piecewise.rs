//! Responses that are sent piece by piece, in memory that does not depend on their size.
//!
//! A task reads the listings of the response ([`crate::etcd::kv::listing`]) and encodes their records into small pieces, each when
//! the connection has taken the previous one. A client loses its response if it stops reading, or if it is slow and others need the
//! memory. That also frees the pinned state.
//!
//! Once the first piece is sent, an error can no longer be a response of its own. The gateway aborts the body. gRPC puts the error
//! into the trailers, but Go's client discards those in the middle of a message and reports `unexpected EOF`. The node therefore
//! logs the cause.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use super::encode::{self, Format};
use super::json::Json;
use super::outline::{Outline, Segment, write_field_head};
use crate::etcd::error::{self, EtcdError};
use crate::etcd::kv::listing::{self, Listing};
use crate::etcd::lease::{self, LeaseKeys};
use crate::etcd::proto::KeyValue;
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::slots::Slot;
use crate::frontend::admission::{NoRoom, Pace, ResponseMemory, SlowClients, Transfer};
use crate::frontend::responses::Reservation;
use crate::frontend::stall_timeout::StallTimeout;
use crate::frontend::{access_log, trace};
use crate::metrics::Limit;

/// The tag of `KeyValue::value`.
const VALUE_TAG: u32 = 5;

/// The size of a piece while the clients' memory has room. Each piece takes a turn among the connections of a busy worker.
const LARGE_PIECE_BYTES: usize = 128 << 10;

/// The pieces that a response may have in memory: the buffer, which may grow to two, and one each in the encoder, the channel and
/// the connection.
const PIECES: usize = 5;

/// Returns the body of a response. It keeps the `slot` of its call.
pub(crate) fn body(outline: Outline, format: Format, slot: Slot, call: Arc<Call>) -> Body {
    trace::record_bytes(outline.len_bytes);
    let (pieces, mut receiver) = mpsc::channel(1);
    let options = &call.frontend().options;
    let enlargement = call.frontend().admission.clients.try_take_spare(PIECES * LARGE_PIECE_BYTES);
    let usual_bytes = 2 * call.frontend().gateway.memory.buffer_bytes();
    let piece_bytes = if enlargement.is_some() { LARGE_PIECE_BYTES } else { usual_bytes };
    let mut output = Output {
        pieces,
        format,
        buffer: Vec::new(),
        piece_bytes,
        max_stall: 2 * options.stall_timeout,
        stall_timeout: StallTimeout::new(call.frontend()),
        pace: None,
        sent_bytes: 0,
        call: call.clone(),
    };
    let sending = tokio::spawn(trace::with_current_context(async move {
        let pieces = output.pieces.clone();
        tokio::select! {
            () = pieces.closed() => Ok(()),
            sent = output.send(outline, &call) => sent,
        }
    }));
    let end = async move {
        let _memory = (slot, enlargement);
        let result = sending.await.unwrap_or_else(|_| Err(EtcdError::Stopped.into()));
        match format {
            Format::Grpc => Some(Ok(Frame::trailers(encode::trailers(result.err().as_ref())))),
            Format::Json | Format::JsonLine => result.err().map(Err),
        }
    };
    let pieces =
        stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(|piece| Ok(Frame::data(piece)));
    Body::new(StreamBody::new(pieces.chain(stream::once(end).filter_map(std::future::ready))))
}

/// The encoder of one response.
struct Output {
    pieces: mpsc::Sender<Bytes>,
    format: Format,
    /// The next piece.
    buffer: Vec<u8>,
    piece_bytes: usize,
    max_stall: Duration,
    stall_timeout: StallTimeout,
    /// Measures how fast the client reads the current batch of records.
    pace: Option<Pace>,
    /// The sent bytes of that batch, without the overhead of Base64.
    sent_bytes: usize,
    call: Arc<Call>,
}

/// The records that a call has in memory.
struct Batch<'a> {
    reservation: &'a mut Reservation,
    sent_bytes: usize,
}

impl Transfer for Batch<'_> {
    fn done_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// The reservation is only an estimate, and a blocked response always has something left.
    fn left_bytes(&self) -> usize {
        self.reservation.len_bytes().saturating_sub(self.sent_bytes).max(1)
    }

    fn step_aside(&mut self, slow: &SlowClients) -> Result<(), NoRoom> {
        self.reservation.step_aside(slow)
    }

    fn waiters(&self) -> usize {
        self.reservation.waiters()
    }
}

impl Output {
    async fn send(&mut self, outline: Outline, call: &Call) -> Result<(), Status> {
        let is_after_write = outline
            .segments
            .iter()
            .any(|it| matches!(it, Segment::Listing(listing, _) if listing.is_after_write));
        let sent = self.send_segments(outline.segments, call).await;
        let Err(error) = sent else { return Ok(()) };
        let error = if is_after_write { error::from_error_after_write(&error) } else { error };
        if !self.pieces.is_closed() {
            access_log::log_aborted_response(error.message(), call.client.address, call.frontend());
        }
        Err(error)
    }

    async fn send_segments(&mut self, segments: Vec<Segment>, call: &Call) -> Result<(), Status> {
        for segment in segments {
            match segment {
                Segment::Bytes(bytes) => self.write(&bytes).await?,
                Segment::Listing(listing, tag) => self.write_listing(&listing, tag, call).await?,
                Segment::LeaseKeys(keys) => self.write_lease_keys(&keys).await?,
            }
        }
        self.flush().await
    }

    async fn write_listing(
        &mut self,
        listing: &Listing,
        tag: u32,
        call: &Call,
    ) -> Result<(), Status> {
        let (mut reader, mut encoded_bytes) = (listing.reader(call), 0);
        loop {
            if reader.renews_memory() {
                (self.pace, self.sent_bytes) = (None, 0);
            }
            let batch = reader.next_batch().await?;
            if batch.is_empty() {
                return if encoded_bytes == listing.encoded_bytes() {
                    Ok(())
                } else {
                    Err(listing::changed())
                };
            }
            for record in batch {
                if self.format == Format::Grpc {
                    write_field_head(tag, record.encoded_len(), &mut self.buffer);
                } else if encoded_bytes > 0 {
                    self.buffer.push(b',');
                }
                encoded_bytes += prost::encoding::message::encoded_len(1, &record);
                self.write_record(record).await?;
            }
        }
    }

    async fn write_lease_keys(&mut self, keys: &LeaseKeys) -> Result<(), Status> {
        let (mut last, mut separator) = (None, "");
        while let Some(batch) = keys.next_batch(&mut last).await? {
            for key in batch {
                if self.format == Format::Grpc {
                    prost::encoding::bytes::encode(lease::KEYS_TAG, &key, &mut self.buffer);
                } else {
                    self.buffer
                        .extend_from_slice(std::mem::replace(&mut separator, ",").as_bytes());
                    Json::write(&key, "", &mut self.buffer);
                }
            }
            self.flush_if_full().await?;
        }
        Ok(())
    }

    /// Writes a record. A large value follows its other fields, and is encoded in pieces.
    async fn write_record(&mut self, mut record: KeyValue) -> Result<(), Status> {
        let is_large = record.value.len() > self.piece_bytes;
        let large_value = is_large.then(|| std::mem::take(&mut record.value));
        if self.format == Format::Grpc {
            record.encode_raw(&mut self.buffer);
            if let Some(value) = large_value {
                write_field_head(VALUE_TAG, value.len(), &mut self.buffer);
                self.write(&value).await?;
            }
        } else {
            Json::write(&record, "", &mut self.buffer);
            if let Some(value) = large_value {
                // The object has its key, and ends with a brace.
                self.buffer.pop();
                self.buffer.extend_from_slice(br#","value":""#);
                for part in value.chunks(self.piece_bytes / 4 * 3) {
                    self.write(STANDARD.encode(part).as_bytes()).await?;
                }
                self.buffer.extend_from_slice(br#""}"#);
            }
        }
        self.flush_if_full().await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Status> {
        for part in bytes.chunks(self.piece_bytes) {
            self.buffer.extend_from_slice(part);
            self.flush_if_full().await?;
        }
        Ok(())
    }

    async fn flush_if_full(&mut self) -> Result<(), Status> {
        if self.buffer.len() >= self.piece_bytes { self.flush().await } else { Ok(()) }
    }

    async fn flush(&mut self) -> Result<(), Status> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let piece = Bytes::copy_from_slice(&self.buffer);
        self.buffer.clear();
        self.sent_bytes +=
            if self.format == Format::Grpc { piece.len() } else { piece.len() / 4 * 3 };
        let is_sent = tokio::select! {
            biased;
            sent = timeout(self.max_stall, self.pieces.send(piece)) => matches!(sent, Ok(Ok(()))),
            () = self.stall_timeout.clone().elapsed(|| 0) => false,
            () = until_in_the_way(&mut self.pace, self.sent_bytes, &self.call) => false,
        };
        if is_sent { Ok(()) } else { Err(error::client_stalled()) }
    }
}

/// Lets the memory of a slow client's call step aside, and resolves if its response must be dropped instead.
async fn until_in_the_way(pace: &mut Option<Pace>, sent_bytes: usize, call: &Call) {
    let (pace, frontend) = (pace.get_or_insert_with(Pace::start), call.frontend());
    let slow = &frontend.admission.clients.slow;
    loop {
        pace.next_check(|| sent_bytes).await;
        let reservation = &mut *call.response_reservation.lock();
        if pace.judge(&mut Batch { reservation, sent_bytes }, slow) {
            return frontend.metrics.limit_reached(Limit::SlowClients);
        }
    }
}
