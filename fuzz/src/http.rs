//! An HTTP request after protocol parsing: target, headers and body. The input format is:
//!
//! ```text
//! METHOD TARGET⏎ (Name: value⏎)* ⏎ body
//! ```

use actix_web::body::to_bytes_limited;
use actix_web::dev::Service;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::http::{Method, Uri, header};
use actix_web::{App, test, web};
use bytes::Bytes;
use conure_base::config::Limits;
use conuredb::frontend::Frontend;
use conuredb::http::{self, HttpOptions, State};
use conuredb::metrics::Metrics;
use conuredb::types::{ADMIN, Access, User};

#[path = "../../tests/harness/fake/mod.rs"]
#[allow(dead_code, clippy::duplicate_mod, reason = "the integration tests have this module too")]
mod fake;

/// The maximum size of a response body.
const MAX_BODY_BYTES: usize = 4 << 20;

/// The number of keys on the fake node.
const KEYS: usize = 30;

thread_local! {
    static SYSTEM: actix_rt::SystemRunner = actix_rt::System::new();
}

/// Sends the request to a server on a fake node. The server may refuse it, but must not fail or hang.
pub fn decode(input: &[u8]) {
    let Some(request) = parse(input) else { return };
    SYSTEM.with(|system| system.block_on(serve(request)));
}

struct Request {
    method: Method,
    target: Uri,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Bytes,
}

/// Parses the input. Returns `None` for a request that the HTTP parser would reject.
fn parse(input: &[u8]) -> Option<Request> {
    let mut rest = input;
    let mut line = || {
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        let (line, tail) = (&rest[..end], &rest[end + 1..]);
        rest = tail;
        Some(line)
    };
    let first = line()?;
    let space = first.iter().position(|byte| *byte == b' ')?;
    let method = Method::from_bytes(&first[..space]).ok()?;
    let target = Uri::try_from(&first[space + 1..]).ok()?;
    let mut headers = Vec::new();
    while let Some(field) = line().filter(|field| !field.is_empty()) {
        let colon = field.iter().position(|byte| *byte == b':')?;
        let name = HeaderName::from_bytes(&field[..colon]).ok()?;
        headers.push((name, HeaderValue::from_bytes(field[colon + 1..].trim_ascii()).ok()?));
    }
    Some(Request { method, target, headers, body: Bytes::copy_from_slice(rest) })
}

async fn serve(request: Request) {
    let node = fake::Fake::new();
    node.fill(KEYS, 40);
    if request.headers.iter().any(|(name, _)| name == header::AUTHORIZATION) {
        // Enable authentication if the request has credentials.
        let user = User { roles: vec![ADMIN.to_owned()], ..User::default() };
        let users = [("ada".to_owned(), user)].into();
        let access = Access { epoch: 1, users, ..Access::default() };
        node.access.send_replace(std::sync::Arc::new(access));
    }
    let options = HttpOptions {
        limits: Limits { max_value_bytes: 1 << 16, ..Limits::default() },
        ..HttpOptions::default()
    };
    let frontend = Frontend::new(node.gateway(), Metrics::new("0").into(), options);
    let state = State::new(frontend.into(), None);
    let app = App::new().configure(http::configure(web::Data::new(state)));
    let app = test::init_service(app).await;
    let Request { method, target, headers, body } = request;
    let mut test_request = test::TestRequest::with_uri("/").method(method).set_payload(body);
    for field in headers {
        test_request = test_request.append_header(field);
    }
    let mut test_request = test_request.to_request();
    test_request.head_mut().uri = target;
    let reply = match app.call(test_request).await {
        Ok(reply) => reply,
        Err(error) => panic!("the service returned an error instead of a response: {error}"),
    };
    assert_ne!(reply.status().as_u16(), 500, "the server failed");
    // A watch stream does not end while its client is connected.
    let content_type = reply.headers().get(header::CONTENT_TYPE);
    if content_type.is_none_or(|content_type| content_type != "text/event-stream") {
        let body = to_bytes_limited(reply.into_body(), MAX_BODY_BYTES).await;
        assert!(
            body.is_ok_and(|body| body.is_ok()),
            "the response body failed or exceeded the size limit"
        );
    }
}
