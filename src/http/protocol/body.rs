//! Reading of request bodies with bounded memory.
//!
//! An oversized body is refused by its `Content-Length` before any of it is buffered or, if it is chunked, as soon as
//! it exceeds the limit. The remainder is then read and discarded. A small remainder is drained before the response, so
//! that the connection can be reused. A large one is drained after the response, for up to [`crate::http::LINGER`], so
//! that the client sees the response and not a TCP reset. The connection is then closed (see [`super::reply`]).

use std::future::poll_fn;
use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::http::header;
use actix_web::web::Payload;
use bytes::Bytes;
use futures_util::StreamExt;

use super::connection::{Control, InProgress};
use crate::frontend::options::BODY_STEP_BYTES;
use crate::http::admission::{ArrivingBody, MemoryHold};
use crate::http::error::{Code, Problem};
use crate::http::{HttpOptions, trace};
use crate::progress::Progress;

/// The maximum amount of an unwanted body that is drained to keep the connection. Beyond it, closing is cheaper than
/// reading.
const MAX_DISCARD_BYTES: usize = 64 * 1024;

/// The timeout for draining an unwanted body. It delays the response, but only for slow clients.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

/// The unread part of a request body.
pub(crate) struct RequestBody {
    payload: Payload,
    /// `None` if the caller of `http::configure` runs its own server.
    control: Option<Control>,
    in_progress: Option<InProgress>,
    /// Whether the headers announce a body, even an empty one.
    is_announced: bool,
    /// The `Content-Length`, or `None` for a chunked body.
    len_bytes: Option<u64>,
    read_bytes: u64,
    /// Whether the body has finished, failed or timed out. The payload must not be polled again, because it would never
    /// become ready.
    is_finished: bool,
}

impl RequestBody {
    pub(crate) fn new(request: &HttpRequest, payload: Payload) -> RequestBody {
        let headers = request.headers();
        let length = headers.get(header::CONTENT_LENGTH);
        RequestBody {
            payload,
            control: request.conn_data().cloned(),
            in_progress: request.conn_data().map(Control::begin_request),
            read_bytes: 0,
            is_announced: length.is_some() || headers.contains_key(header::TRANSFER_ENCODING),
            // The parser has already rejected anything but a single plain number.
            len_bytes: length.and_then(|length| length.to_str().ok()?.trim().parse().ok()),
            is_finished: false,
        }
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// Reads the whole body within `limit`, reserving its size in `hold`. `timeout` is the time for each [`BODY_STEP_BYTES`],
    /// and for the wait for memory.
    pub(crate) async fn read(
        &mut self,
        limit: SizeLimit,
        timeout: Duration,
        hold: &mut MemoryHold,
    ) -> Result<Bytes, Problem> {
        let announced = match self.len_bytes.map(usize::try_from) {
            None => 0,
            Some(Ok(announced)) if announced <= limit.bytes => announced,
            Some(_) => return Err(limit.exceeded()),
        };
        let mut share = ArrivingBody::new(hold);
        self.wait_for_memory(announced, timeout, &mut share).await?;
        let progress = Progress::default();
        let receive = async {
            let (mut body, whole_bytes) =
                (Vec::with_capacity(announced), self.len_bytes.map(|_| announced));
            while let Some(chunk) = share.receive(&mut body, whole_bytes, self.next()).await? {
                let chunk = chunk.map_err(|error| {
                    Problem::new(Code::BadBody, format!("incomplete request body: {error}"))
                })?;
                let len_bytes = body.len() + chunk.len();
                if len_bytes > limit.bytes {
                    return Err(limit.exceeded());
                }
                if !share.try_cover_part(len_bytes) {
                    progress.note();
                    // The wait must end first, so that it is not blamed on the client.
                    let max_bytes = whole_bytes.unwrap_or(limit.bytes);
                    self.wait_for_memory(max_bytes, timeout / 2, &mut share).await?;
                    progress.note();
                }
                if len_bytes / BODY_STEP_BYTES > body.len() / BODY_STEP_BYTES {
                    progress.note();
                }
                body.extend_from_slice(&chunk);
            }
            trace::record_bytes(body.len());
            *hold = share.finish();
            hold.shrink(body.len());
            Ok(Bytes::from(body))
        };
        let Ok(body) = trace::time_body_read(progress.unless_stalled(timeout, receive)).await
        else {
            self.is_finished = true;
            let timeout = humantime::format_duration(timeout);
            let detail = format!("timed out after {timeout} while reading the request body");
            return Err(Problem::new(Code::RequestTimeout, detail));
        };
        body
    }

    async fn wait_for_memory(
        &self,
        len_bytes: usize,
        timeout: Duration,
        share: &mut ArrivingBody,
    ) -> Result<(), Problem> {
        let pause = || self.control.as_ref().map(Control::pause_reading);
        Ok(share.cover_all(len_bytes, timeout, pause).await?)
    }

    /// Drains the rest of a small body, so that a refusal does not cost the client its connection.
    pub(crate) async fn discard(&mut self) {
        let is_large = self.len_bytes.is_some_and(|announced| announced > MAX_DISCARD_BYTES as u64);
        if self.is_finished || !self.is_announced || is_large {
            return;
        }
        let drain = async {
            let mut remaining = MAX_DISCARD_BYTES;
            while let Some(Ok(chunk)) = self.next().await {
                match remaining.checked_sub(chunk.len()) {
                    Some(new_remaining) => remaining = new_remaining,
                    None => return,
                }
            }
        };
        // The protocol layer sees whether the body was drained, and keeps or closes the connection.
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, drain).await;
    }

    /// Returns the unread part of the body, which the response must own (see [`super::reply`]).
    pub(crate) fn into_unread(self) -> Unread {
        if let Some(control) = self.control.filter(|_| self.is_announced && !self.is_finished) {
            // The protocol layer will discard the rest, and then close the connection.
            control.await_body(self.len_bytes.map_or(0, |len| len - self.read_bytes));
        }
        Unread { _payload: self.payload, _in_progress: self.in_progress }
    }

    async fn next(&mut self) -> Option<Result<Bytes, PayloadError>> {
        if self.is_finished {
            return None;
        }
        let chunk = poll_fn(|cx| {
            let polled = self.payload.poll_next_unpin(cx);
            match &self.control {
                Some(control) if polled.is_pending() => {
                    control.await_body(self.len_bytes.map_or(0, |len| len - self.read_bytes));
                }
                Some(control) => control.stop_awaiting_body(),
                None => {}
            }
            polled
        })
        .await;
        self.read_bytes += chunk.iter().flatten().map(|it| it.len() as u64).sum::<u64>();
        self.is_finished = !matches!(chunk, Some(Ok(_)));
        chunk
    }
}

/// What a response keeps of its request.
pub(crate) struct Unread {
    _payload: Payload,
    _in_progress: Option<InProgress>,
}

/// The size limit of a value or document.
#[derive(Clone, Copy)]
pub(crate) struct SizeLimit {
    pub bytes: usize,
    /// An error hint that names the setting which controls the limit.
    hint: Option<&'static str>,
}

impl SizeLimit {
    pub(crate) const fn fixed(bytes: usize) -> SizeLimit {
        SizeLimit { bytes, hint: None }
    }

    pub(crate) fn for_values(options: &HttpOptions) -> SizeLimit {
        let hint = Some("the setting limits.max_value_bytes controls this limit");
        SizeLimit { bytes: options.limits.max_value_bytes, hint }
    }

    pub(crate) fn for_transactions(options: &HttpOptions) -> SizeLimit {
        let hint = Some("the setting limits.max_txn_bytes controls this limit");
        SizeLimit { bytes: options.limits.max_txn_bytes, hint }
    }

    /// Returns the error for a body that exceeds the limit.
    pub(crate) fn exceeded(self) -> Problem {
        let detail = format!("size exceeds the limit of {} bytes", self.bytes);
        let problem = Problem::new(Code::ValueTooLarge, detail).with("max_bytes", self.bytes);
        match self.hint {
            Some(hint) => problem.hint(hint),
            None => problem,
        }
    }
}
