//! The JSON gateway: the calls of the gRPC API as `POST /v3/…`, with errors in the format of etcd's gateway.
//!
//! The body of a unary call is one message. That of a streaming call is a sequence of messages, which is read while the
//! responses are sent, one on each line.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::UPGRADE;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use serde_json::Value;
use tonic::Status;
use tonic::body::Body;

use crate::etcd::error::gateway_status;
use crate::etcd::maintenance::http_endpoints;

/// The path prefixes of the gateway's versions, which all behave the same.
const PATH_PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// Strips the gateway's prefix from a path, or returns `None` if it has none.
pub(crate) fn strip_path_prefix(path: &str) -> Option<&str> {
    PATH_PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))
}

pub(crate) fn is_gateway_request<B>(request: &Request<B>) -> bool {
    strip_path_prefix(request.uri().path()).is_some()
}

/// The headers with which a JSON client sets gRPC metadata, for the metadata that a node reads.
const METADATA: [(&str, &str); 4] = [
    ("grpc-metadata-authorization", "authorization"),
    ("grpc-metadata-token", "token"),
    ("grpc-metadata-hasleader", "hasleader"),
    ("grpc-metadata-x-request-id", "x-request-id"),
];

/// Merges repeated slashes in the path, which etcd redirects, and gives a request for the gateway its metadata.
pub(crate) fn normalize<B>(request: &mut Request<B>) {
    if request.uri().path().contains("//") {
        let segments = request.uri().path().split('/').filter(|it| !it.is_empty());
        let path = Vec::from_iter(segments).join("/");
        let mut parts = request.uri().clone().into_parts();
        let query = request.uri().query().unwrap_or_default();
        parts.path_and_query = format!("/{path}?{query}").parse().ok();
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }
    if is_gateway_request(request) {
        for (header, name) in METADATA {
            if let Some(value) = request.headers_mut().remove(header) {
                request.headers_mut().insert(name, value);
            }
        }
    }
}

/// Refuses every method but `POST`.
pub(crate) fn check_method<B>(request: &Request<B>) -> Result<(), Status> {
    let upgrade = request.headers().get(UPGRADE);
    if upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        return Err(Status::unimplemented(
            "unlike etcd, ConureDB does not serve WebSocket; POST the messages in one request body \
             and read one response from each line",
        ));
    }
    if request.method() != Method::POST {
        return Err(Status::unimplemented("method not allowed; use POST"));
    }
    Ok(())
}

/// Creates the response of a streaming call from its encoded lines. The headers wait for the first line, so a call that
/// fails at once has the HTTP status of its error.
pub(crate) async fn streaming_response(
    lines: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Result<Response<Body>, Status> {
    let mut lines = lines.fuse().boxed();
    let first = lines.next().await.transpose()?;
    let frames = stream::iter(first.map(Ok)).chain(lines).map(|line| {
        Ok::<_, Infallible>(Frame::data(line.unwrap_or_else(|status| error_line(&status))))
    });
    Ok(http_endpoints::reply(
        StatusCode::OK,
        http_endpoints::JSON,
        Body::new(StreamBody::new(frames)),
    ))
}

fn error_line(status: &Status) -> Bytes {
    format!("{{\"error\":{}}}\n", stream_error(status)).into()
}

/// Returns the error of a streaming call, with the fields of etcd 3.5 and those of later releases.
fn stream_error(status: &Status) -> String {
    let (http, text) = (http_code(status), Value::from(status.message()));
    let (code, name) = (status.code() as i32, http.canonical_reason().unwrap_or_default());
    let number = http.as_u16();
    format!(
        r#"{{"code":{code},"grpc_code":{code},"http_code":{number},"message":{text},"http_status":"{name}"}}"#
    )
}

/// Creates the response to a failed call.
pub(crate) fn error_response(status: Status, is_streaming: bool) -> Response<Body> {
    let (code, text) = (status.code() as i32, Value::from(status.message()));
    let error = if is_streaming { stream_error(&status) } else { text.to_string() };
    let document = format!(r#"{{"error":{error},"message":{text},"code":{code}}}"#);
    let mut reply = reply(http_code(&status), document);
    reply.extensions_mut().insert(status);
    reply
}

fn reply(status: StatusCode, document: impl Into<Bytes>) -> Response<Body> {
    http_endpoints::reply(status, http_endpoints::JSON, Body::new(Full::new(document.into())))
}

fn http_code(status: &Status) -> StatusCode {
    StatusCode::from_u16(gateway_status(status.code())).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::etcd::error::EtcdError;

    async fn response_body(results: Vec<Result<Bytes, Status>>) -> Result<Bytes, Status> {
        let reply = streaming_response(stream::iter(results)).await?;
        Ok(reply.into_body().collect().await.expect("the body is readable").to_bytes())
    }

    #[tokio::test]
    async fn stream_error_is_reported_in_status_or_last_line() {
        let line = r#"{"result":{"ID":"7"}}"#;
        let renewed = || Ok(Bytes::from(format!("{line}\n")));
        let no_leader = || Err(EtcdError::NoLeader.into());
        assert_eq!(response_body(vec![]).await.expect("an empty stream succeeds"), "");
        let refused =
            response_body(vec![no_leader()]).await.expect_err("an immediate error fails the call");
        assert_eq!(error_response(refused, true).status(), 503);
        let error = r#"{"error":{"code":14,"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable"}}"#;
        let body = response_body(vec![renewed(), renewed(), no_leader()])
            .await
            .expect("a later error is part of the body");
        assert_eq!(body, format!("{line}\n{line}\n{error}\n"));
    }
}
