//! Protection against cross-site requests from browsers.
//!
//! A browser sends the requests of any page to any address, including localhost and the local network, and reports the
//! page's origin in headers. Cross-site requests are refused, unless the protocol that received the request has the
//! origin on its allowlist. A page of another site can thus neither write keys nor probe for a key by loading it as a
//! resource. Following a link is allowed.
//!
//! Clients other than browsers send none of these headers.

use super::refusal::Refusal;

/// Refuses a cross-site request. `header` looks up a header, and `is_get` is whether the method is one that a link
/// could use.
pub(crate) fn check<'a>(
    is_get: bool,
    header: impl Fn(&'static str) -> Option<&'a str>,
) -> Result<(), Refusal> {
    let origin = header("origin");
    let is_same_origin = match header("sec-fetch-site") {
        Some(site) => matches!(site, "same-origin" | "none"),
        None => origin.is_none_or(|origin| origin_matches_host(origin, header("host"))),
    };
    let is_link = || is_get && header("sec-fetch-mode") == Some("navigate");
    match is_same_origin || is_link() {
        true => Ok(()),
        false => {
            let source = origin.unwrap_or("another site");
            Err(Refusal::CrossOrigin(format!("cross-origin request from {source} is not allowed")))
        }
    }
}

/// Returns whether `origin` matches `host`: the same-origin test for browsers that do not send `Sec-Fetch-Site`.
fn origin_matches_host(origin: &str, host: Option<&str>) -> bool {
    let origin_host = origin.split_once("://").map(|(_, host)| host);
    host.is_some_and(|host| origin_host.is_some_and(|page| page.eq_ignore_ascii_case(host)))
}
