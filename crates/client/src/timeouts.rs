//! The errors of this library's own timeouts. [`ClientError::Lost`](crate::ClientError::Lost) needs an error of reqwest, which
//! has no constructor for them. Their kind matters: only that of a body shows that a write was applied.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;

use super::resolver::NEVER_RESOLVED;

/// Returns the error of a request that got no response. It sends nothing.
pub async fn of_request(http: &reqwest::Client) -> reqwest::Error {
    let request = http.get(format!("http://{NEVER_RESOLVED}/")).timeout(Duration::ZERO);
    request.send().await.expect_err("this host is never resolved").without_url()
}

/// Returns the error of a response whose body has stopped arriving.
pub async fn of_body() -> reqwest::Error {
    let response = http::Response::new(reqwest::Body::wrap(TimedOutBody));
    reqwest::Response::from(response).chunk().await.expect_err("this body always fails")
}

struct TimedOutBody;

impl http_body::Body for TimedOutBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())))
    }
}
