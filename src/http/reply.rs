//! A reply, and how its body leaves.
//!
//! Handlers make a [`Reply`]; [`Reply::finish`] turns it into what the protocol layer sends. Two
//! things about its body are worth their own type there:
//!
//! - It goes out in slices. In one piece it would be copied whole into the connection's write buffer, and
//!   the byte budget would be given back while a slow reader keeps all of it in memory.
//! - It carries the unread rest of the request. While that lives, the protocol layer knows that the
//!   connection cannot be used again: it closes it after the reply, reading and throwing away
//!   what still comes for [`super::LINGER`], so that the client sees the reply and not a reset. Dropped
//!   earlier, the rest of a chunked body would be read for ever.
//!
//! A client that stops reading in the middle of a reply is cut by the system after `stall_timeout` (see
//! [`super::server`]).

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::web::Payload;
use actix_web::{HttpResponse, HttpResponseBuilder};
use bytes::Bytes;
use serde::Serialize;

use super::admission::Hold;
use super::headers::{REVISION, STALE_MS};
use crate::types::Revision;

/// What goes to the socket at a time; the size of the protocol layer's own write buffer.
const SLICE_BYTES: usize = 32 * 1024;

/// Of every reply.
///
/// * A cache would otherwise take an answer for fresh, and no read through it would be linearizable. That of a browser may
///   keep the answer and ask with its entity tag.
/// * Values are of whoever wrote them. So to a browser none is a page or a script of this origin, whatever it looks like.
const ALWAYS: [(HeaderName, HeaderValue); 4] = [
    (header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache")),
    (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'")),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
];

/// Headers that the reply to a read has beside these.
const USUAL_HEADERS: usize = 6;

/// Status, headers and body of a reply.
pub struct Reply {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Content,
    hold: Option<Hold>,
    is_last: bool,
}

enum Content {
    /// Where the protocol forbids a body.
    None,
    Bytes(Bytes),
    /// What comes as long as the client stays.
    Stream(BoxBody),
}

impl Reply {
    pub fn new(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Reply {
        let mut headers = Vec::with_capacity(USUAL_HEADERS);
        headers.push((header::CONTENT_TYPE, HeaderValue::from_static(media_type)));
        Reply { status, headers, body: Content::Bytes(body.into()), hold: None, is_last: false }
    }

    /// An answer that comes in pieces.
    pub fn stream(media_type: &'static str, body: BoxBody) -> Reply {
        Reply {
            body: Content::Stream(body),
            ..Reply::new(StatusCode::OK, media_type, Bytes::new())
        }
    }

    /// The answer to a request that asked for no more than to be carried out.
    pub fn ok() -> Reply {
        Reply::text("OK\n")
    }

    pub fn text(body: impl Into<Bytes>) -> Reply {
        Reply::new(StatusCode::OK, "text/plain; charset=utf-8", body)
    }

    /// A JSON document of bounded size, such as the state of the node.
    pub fn json(document: &impl Serialize) -> Reply {
        // Serializing into memory fails only for maps whose keys are no strings; there are none.
        Reply::spelt_json(serde_json::to_vec(document).unwrap_or_default())
    }

    /// The same with all fields in the order of their names: small documents, which a tree of values is made of on the way.
    pub fn sorted(document: &impl Serialize) -> Reply {
        Reply::json(&serde_json::to_value(document).unwrap_or_default())
    }

    /// A JSON document that is spelt already. It ends with a newline, as lines of text do in terminals and pipes.
    pub fn spelt_json(mut document: Vec<u8>) -> Reply {
        document.push(b'\n');
        Reply::new(StatusCode::OK, "application/json", document)
    }

    pub fn not_modified() -> Reply {
        Reply::without_body(StatusCode::NOT_MODIFIED)
    }

    pub fn no_content() -> Reply {
        Reply::without_body(StatusCode::NO_CONTENT)
    }

    fn without_body(status: StatusCode) -> Reply {
        Reply { status, headers: Vec::new(), body: Content::None, hold: None, is_last: false }
    }

    pub fn header(mut self, name: HeaderName, value: impl Into<HeaderValue>) -> Reply {
        self.headers.push((name, value.into()));
        self
    }

    /// Says that what was asked for was begun, and has not ended.
    pub fn accepted(self) -> Reply {
        Reply { status: StatusCode::ACCEPTED, ..self }
    }

    /// Says at which revision of the store the request was answered.
    pub fn revision(self, revision: Revision) -> Reply {
        self.header(REVISION, revision)
    }

    /// Says how old the state can be that a stale read shows.
    pub fn stale_for(self, age: Option<Duration>) -> Reply {
        match age {
            Some(age) => self.header(STALE_MS, u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            None => self,
        }
    }

    /// Keeps the body's share of the byte budget until the body has left.
    pub fn holding(mut self, hold: Hold) -> Reply {
        self.hold = Some(hold);
        self
    }

    /// Closes the connection after it: behind one address of several nodes, the next one can lead to another.
    pub fn last(self) -> Reply {
        Reply { is_last: true, ..self }
    }

    /// What the protocol layer sends; `own` are the headers of every reply, `unread` is the request's payload, as far as it was read.
    pub fn finish(self, own: [(HeaderName, HeaderValue); 2], unread: Payload) -> HttpResponse {
        let mut response = HttpResponseBuilder::new(self.status);
        for header in self.headers.into_iter().chain(own).chain(ALWAYS) {
            response.insert_header(header);
        }
        if self.is_last {
            response.force_close();
        }
        response.body(Body { content: self.body, _hold: self.hold, _unread: unread })
    }
}

type BoxError = Box<dyn Error>;

struct Body {
    content: Content,
    _hold: Option<Hold>,
    _unread: Payload,
}

impl MessageBody for Body {
    type Error = BoxError;

    fn size(&self) -> BodySize {
        match &self.content {
            Content::None => BodySize::None,
            Content::Bytes(bytes) => BodySize::Sized(bytes.len() as u64),
            Content::Stream(stream) => stream.size(),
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
            Content::Stream(stream) => Pin::new(stream).poll_next(cx),
            Content::Bytes(_) | Content::None => Poll::Ready(None),
        }
    }
}
