//! The web console: the files of `console/src`, embedded in the binary and served at `/ui/`.
//!
//! They need no authentication, because they contain no data: the page calls the public API with its user's token.

use std::sync::LazyLock;

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;

use super::State;
use super::error::{Code, HandlerResult, Problem};
use super::manual;
use super::protocol::headers;
use super::protocol::reply::Reply;
use super::route::method_not_allowed;

/// A stored value cannot be loaded as a script of `'self'`, because it is served with another media type and `nosniff`.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
);

const HTML: &str = "text/html; charset=utf-8";

macro_rules! embed {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("../../console/src/", $name)))),*] };
}

/// The name and the text of each file. A contract test compares this list with the directory.
static FILES: &[(&str, &str)] = embed![
    "api/http.js",
    "api/keys.js",
    "api/monitor.js",
    "api/schedule.js",
    "api/session.js",
    "api/watch.js",
    "base.css",
    "icon.svg",
    "index.html",
    "lib/bytes.js",
    "lib/commands.js",
    "lib/diff.js",
    "lib/editing.js",
    "lib/events.js",
    "lib/format.js",
    "lib/health.js",
    "lib/json.js",
    "lib/metrics.js",
    "lib/ranges.js",
    "main.js",
    "manual.css",
    "pages.css",
    "pages/access.js",
    "pages/access/forms.js",
    "pages/backup.js",
    "pages/backup/continuous.js",
    "pages/backup/undo.js",
    "pages/cluster.js",
    "pages/cluster/actions.js",
    "pages/cluster/charts.js",
    "pages/cluster/diagram.js",
    "pages/cluster/top.js",
    "pages/keys.js",
    "pages/keys/copy.js",
    "pages/keys/editor.js",
    "pages/keys/folder.js",
    "pages/keys/history.js",
    "pages/keys/key.js",
    "pages/keys/tree.js",
    "pages/keys/usage.js",
    "pages/leases.js",
    "pages/watch.js",
    "ui/comparison.js",
    "ui/dialog.js",
    "ui/dom.js",
    "ui/last-action.js",
    "ui/login.js",
    "ui/value.js",
    "ui/widgets.js",
    "ui/window.js",
    "widgets.css",
];

/// One entity tag for all files, so that a browser never combines the modules of two releases.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    for (_, text) in FILES.iter().chain(manual::PAGES) {
        hasher.update(text.as_bytes());
    }
    format!("\"{}\"", &hasher.finalize().to_hex()[..16])
});

/// Returns whether a request is for the console. `/` is, if it comes from a browser.
pub(crate) fn is_requested(path: &str, request: &HttpRequest) -> bool {
    path == "/ui"
        || path.starts_with("/ui/")
        || (path == "/" && headers::wants(request, "text/html"))
}

/// Responds with a file, or redirects to the page.
pub(crate) fn serve(path: &str, request: &HttpRequest, state: &State) -> HandlerResult {
    if !state.options.console {
        let detail = "the web console is turned off on this node; set console to true to enable it";
        return Err(Problem::new(Code::NotFound, detail));
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        return Err(method_not_allowed("GET, HEAD"));
    }
    let name = match path.strip_prefix("/ui/") {
        Some("") => "index.html",
        Some(name) => name,
        None => {
            // The location is relative, so that it keeps `/eventual` and the path prefix of a proxy.
            let reply = Reply::new(StatusCode::FOUND, "text/plain; charset=utf-8", "");
            return Ok(reply.header(header::LOCATION, HeaderValue::from_static("ui/")));
        }
    };
    let Some((media_type, body)) = find(name) else {
        return Err(Problem::new(Code::NotFound, "the console has no such file; open /ui/"));
    };
    let reply = if headers::if_none_match_contains(request.headers(), |tag| tag == *ETAG) {
        Reply::not_modified()
    } else {
        Reply::new(StatusCode::OK, media_type, body)
    };
    // A 304 needs the policy too: its headers replace those of the cached response.
    Ok(reply
        .header(header::ETAG, HeaderValue::from_static(&ETAG))
        .header(header::CONTENT_SECURITY_POLICY, POLICY))
}

/// Returns the media type and the content of a file, or of a page of the manual.
fn find(name: &str) -> Option<(&'static str, Bytes)> {
    if let Some(page) = name.strip_prefix("manual/") {
        return manual::render(page).map(|html| (HTML, html.into()));
    }
    let (_, text) = FILES.iter().find(|(file, _)| *file == name)?;
    Some((media_type(name), Bytes::from_static(text.as_bytes())))
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => HTML,
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
