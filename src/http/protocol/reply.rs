//! Responses and the transmission of their bodies.
//!
//! Handlers build a [`Reply`], and [`Reply::finish`] converts it for the protocol layer. The body has its own type for
//! two reasons:
//!
//! - It is sent in slices. A single chunk would be copied whole into the connection's write buffer, and its share of
//!   the byte budget would be released while a slow reader still kept all of it in memory.
//! - It owns the unread rest of the request body. As long as that payload is not dropped, the protocol layer knows
//!   that the connection cannot be reused. The layer then closes the connection after the response and discards
//!   incoming data for [`crate::http::LINGER`], so that the client sees the response and not a TCP reset. If the
//!   payload were dropped earlier, the layer would keep reading a chunked body indefinitely.
//!
//! If a client stops reading in the middle of a response, the kernel disconnects it after `stall_timeout` (see
//! [`crate::http::server`]).

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{ConnectionType, StatusCode};
use bytes::Bytes;
use serde::Serialize;

use super::body::Unread;
use super::headers::{REVISION, STALE_MS};
use crate::frontend::top::StreamLoad;
use crate::http::admission::{MemoryHold, Unsent};
use crate::types::Revision;

/// The size of the pieces that are copied into a connection's write buffer, which may exceed its size by one piece.
pub(crate) const SLICE_BYTES: usize = 4 * 1024;

/// The headers of every response that does not set its own.
///
/// * Without `no-cache`, a cache could treat a response as fresh, and reads through it would not be linearizable. A
///   browser's cache may keep a response and revalidate it with its entity tag.
/// * Values are untrusted client data. A browser must never treat one as a page or script of this origin, whatever its
///   content.
const COMMON_HEADERS: [(HeaderName, HeaderValue); 4] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache")),
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'")),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
];

/// The number of additional headers in a typical response to a read.
const TYPICAL_HEADER_COUNT: usize = 6;

/// The status, headers and body of a response.
pub(crate) struct Reply {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Content,
    hold: Option<MemoryHold>,
    closes_connection: bool,
}

enum Content {
    /// For statuses that must not have a body.
    None,
    Bytes(Bytes),
    /// A large body with its share of the byte budget.
    Large(Unsent),
    /// A streamed body, produced while the client stays connected.
    Stream(BoxBody, Option<Box<StreamLoad>>),
}

impl Reply {
    pub(crate) fn new(
        status: StatusCode,
        media_type: &'static str,
        body: impl Into<Bytes>,
    ) -> Reply {
        let mut headers = Vec::with_capacity(TYPICAL_HEADER_COUNT);
        headers.push((header::CONTENT_TYPE, HeaderValue::from_static(media_type)));
        Reply {
            status,
            headers,
            body: Content::Bytes(body.into()),
            hold: None,
            closes_connection: false,
        }
    }

    /// Creates a streaming response.
    pub(crate) fn stream(media_type: &'static str, body: BoxBody) -> Reply {
        Reply {
            body: Content::Stream(body, None),
            ..Reply::new(StatusCode::OK, media_type, Bytes::new())
        }
    }

    /// Creates the response to a successful request that returns no data.
    pub(crate) fn ok() -> Reply {
        Reply::text("OK\n")
    }

    pub(crate) fn text(body: impl Into<Bytes>) -> Reply {
        Reply::new(StatusCode::OK, "text/plain; charset=utf-8", body)
    }

    /// Creates a response from a JSON document of bounded size, such as the node status.
    pub(crate) fn json(document: &impl Serialize) -> Reply {
        // Serializing to memory fails only for maps with non-string keys, which do not occur.
        Reply::encoded_json(serde_json::to_vec(document).unwrap_or_default())
    }

    /// Creates a JSON response with its fields sorted by name. Use it only for small documents, since it builds an
    /// intermediate tree of values.
    pub(crate) fn sorted_json(document: &impl Serialize) -> Reply {
        Reply::json(&serde_json::to_value(document).unwrap_or_default())
    }

    /// Creates a response from encoded JSON, appending a newline for terminals and pipes.
    pub(crate) fn encoded_json(mut document: Vec<u8>) -> Reply {
        document.push(b'\n');
        Reply::new(StatusCode::OK, "application/json", document)
    }

    pub(crate) fn not_modified() -> Reply {
        Reply::without_body(StatusCode::NOT_MODIFIED)
    }

    pub(crate) fn no_content() -> Reply {
        Reply::without_body(StatusCode::NO_CONTENT)
    }

    fn without_body(status: StatusCode) -> Reply {
        Reply {
            status,
            headers: Vec::new(),
            body: Content::None,
            hold: None,
            closes_connection: false,
        }
    }

    pub(crate) fn header(mut self, name: HeaderName, value: impl Into<HeaderValue>) -> Reply {
        self.headers.push((name, value.into()));
        self
    }

    /// Sets status 202: the operation has started but not finished.
    pub(crate) fn accepted(self) -> Reply {
        Reply { status: StatusCode::ACCEPTED, ..self }
    }

    /// Sets the header with the store revision at which the request was served.
    pub(crate) fn revision(self, revision: Revision) -> Reply {
        self.header(REVISION, revision)
    }

    /// Sets the header with the maximum age of a stale read's state.
    pub(crate) fn stale_for(self, age: Option<Duration>) -> Reply {
        match age {
            Some(age) => self.header(STALE_MS, u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            None => self,
        }
    }

    /// Keeps the body's share of the byte budget until the body has been sent.
    pub(crate) fn holding(mut self, hold: MemoryHold) -> Reply {
        match &mut self.body {
            Content::Bytes(bytes) if hold.needs_monitor(bytes.len()) => {
                self.body = Content::Large(hold.into_unsent(std::mem::take(bytes)));
            }
            _ => self.hold = Some(hold),
        }
        self
    }

    /// Closes the connection after this response. Behind a load balancer, the next connection may reach another node.
    pub(crate) fn close_connection(self) -> Reply {
        Reply { closes_connection: true, ..self }
    }

    /// Lets `top` count the body, if that is a stream.
    pub(crate) fn counting_stream(mut self, begin: impl FnOnce() -> StreamLoad) -> Reply {
        if let Content::Stream(_, load) = &mut self.body {
            *load = Some(Box::new(begin()));
        }
        self
    }

    /// Builds the response for the protocol layer. `id_headers` holds the node name and request ID headers, and
    /// `unread` is the rest of the request body.
    pub(crate) fn finish(
        self,
        id_headers: [(HeaderName, HeaderValue); 2],
        unread: Unread,
    ) -> HttpResponse {
        let body = Body { content: self.body, _hold: self.hold, _unread: unread };
        let mut response = HttpResponse::with_body(self.status, BoxBody::new(body));
        let head = response.head_mut();
        for (name, value) in COMMON_HEADERS.into_iter().chain(self.headers).chain(id_headers) {
            head.headers.insert(name, value);
        }
        if self.closes_connection {
            head.set_connection_type(ConnectionType::Close);
        }
        response
    }
}

type BoxError = Box<dyn Error>;

struct Body {
    content: Content,
    _hold: Option<MemoryHold>,
    _unread: Unread,
}

impl MessageBody for Body {
    type Error = BoxError;

    fn size(&self) -> BodySize {
        match &self.content {
            Content::None => BodySize::None,
            Content::Bytes(bytes) => BodySize::Sized(bytes.len() as u64),
            Content::Large(unsent) => BodySize::Sized(unsent.len_bytes() as u64),
            Content::Stream(stream, _) => stream.size(),
        }
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BoxError>>> {
        match &mut self.content {
            Content::Bytes(bytes) if !bytes.is_empty() => {
                let slice = SLICE_BYTES.min(bytes.len());
                Poll::Ready(Some(Ok(bytes.split_to(slice))))
            }
            Content::Large(unsent) => {
                Poll::Ready(unsent.next_slice(SLICE_BYTES).map_err(Into::into).transpose())
            }
            Content::Stream(stream, load) => {
                let chunk = Pin::new(stream).poll_next(cx);
                if let (Poll::Ready(Some(Ok(bytes))), Some(load)) = (&chunk, load) {
                    load.add_response(bytes.len(), None);
                }
                chunk
            }
            Content::Bytes(_) | Content::None => Poll::Ready(None),
        }
    }
}
