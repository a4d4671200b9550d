//! CORS for the origins listed in `http_origins`. The rules for all other origins are in [`crate::frontend::origin`].

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderValue};
use actix_web::{HttpRequest, HttpResponse};

use super::reply::Reply;
use crate::frontend;
use crate::http::error::Problem;
use conure_base::config::WebOrigin;

/// The time for which a browser may cache a preflight response.
const PREFLIGHT_MAX_AGE_SECONDS: HeaderValue = HeaderValue::from_static("600");

/// Returns the request's `Origin` if it is in `allowlist`.
pub(crate) fn allowed(request: &HttpRequest, allowlist: &[WebOrigin]) -> Option<HeaderValue> {
    let origin = request.headers().get(header::ORIGIN)?;
    let origin_text = origin.to_str().ok()?;
    allowlist.iter().any(|it| it.is(origin_text)).then(|| origin.clone())
}

/// Refuses a cross-site request.
pub(crate) fn check(request: &HttpRequest) -> Result<(), Problem> {
    // A lookup by a string would parse, copy and hash the name, for every request.
    let header_value = |name: &str| {
        let (_, value) = request.headers().iter().find(|(found, _)| found.as_str() == name)?;
        Some(value.to_str().unwrap_or("?"))
    };
    let is_get = [Method::GET, Method::HEAD].contains(request.method());
    let checked = frontend::origin::check(is_get, header_value).map_err(Problem::from);
    checked.map_err(|problem| problem.hint("to allow it, add its origin to http_origins, or make your proxy pass the Host header unchanged"))
}

/// Returns the response to a CORS preflight request, or `None` for any other request.
pub(crate) fn preflight(request: &HttpRequest) -> Option<Reply> {
    let headers = request.headers();
    let is_preflight = request.method() == Method::OPTIONS
        && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let methods = HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE");
    is_preflight.then(|| {
        let reply = Reply::no_content()
            .header(header::ACCESS_CONTROL_ALLOW_METHODS, methods)
            .header(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_SECONDS);
        match headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            Some(requested) => {
                reply.header(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone())
            }
            None => reply,
        }
    })
}

/// Adds the CORS headers that let a page of `origin` read the response.
pub(crate) fn add_cors_headers(origin: HeaderValue, response: &mut HttpResponse) {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;
    use crate::http::error::Code;

    /// Runs the origin checks on a request with these headers, each given as `name: value`. Unless the request is
    /// refused, returns whether its origin is on the allowlist.
    fn run_checks(method: Method, headers: &[&str]) -> Result<bool, Code> {
        let mut request = TestRequest::default().method(method).insert_header(("host", "db:8081"));
        for line in headers {
            request = request.append_header(line.split_once(": ").unwrap());
        }
        let allowlist = ["http://panel:3000".parse().unwrap()];
        let request = request.to_http_request();
        match allowed(&request, &allowlist) {
            Some(_) => Ok(true),
            None => check(&request).map(|()| false).map_err(|problem| problem.code()),
        }
    }

    #[test]
    fn only_cross_site_requests_are_refused() {
        let refused = Err(Code::CrossOrigin);
        let cases: [(Method, &[&str], _); 12] = [
            (Method::PUT, &[], Ok(false)),
            (Method::PUT, &["sec-fetch-site: same-origin"], Ok(false)),
            (Method::GET, &["sec-fetch-site: none", "sec-fetch-mode: navigate"], Ok(false)),
            (Method::GET, &["sec-fetch-site: cross-site", "sec-fetch-mode: navigate"], Ok(false)),
            (Method::GET, &["sec-fetch-site: cross-site", "sec-fetch-mode: no-cors"], refused),
            (Method::POST, &["sec-fetch-site: cross-site", "sec-fetch-mode: navigate"], refused),
            (Method::POST, &["sec-fetch-site: same-site"], refused),
            (Method::POST, &["origin: http://db:8081"], Ok(false)),
            (Method::POST, &["origin: http://evil.example"], refused),
            (Method::POST, &["origin: null"], refused),
            (Method::POST, &["origin: http://panel:3000"], Ok(true)),
            (Method::PUT, &["origin: http://panel:3000", "sec-fetch-site: same-site"], Ok(true)),
        ];
        for (method, headers, expected) in cases {
            assert_eq!(run_checks(method.clone(), headers), expected, "{method} {headers:?}");
        }
    }
}
