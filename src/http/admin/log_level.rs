//! `/log-level`: reads and changes the log filter at runtime.
//!
//! A change affects only this node and lasts until its process exits. The initial filter is the setting `log_level`.

use actix_web::HttpRequest;
use serde::{Deserialize, Serialize};

use crate::http::State;
use crate::http::access_control::{self, RequiredPermission};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::headers;
use crate::http::protocol::reply::Reply;
use crate::logs::MAX_FILTER_BYTES;

/// The maximum body size: a filter as JSON, with every character escaped.
const MAX_BODY_BYTES: usize = 6 * MAX_FILTER_BYTES + 64;

/// The JSON form of the body. A plain-text body is the filter itself.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LogLevel {
    filter: String,
}

/// `GET`: returns the current filter.
pub fn get(request: &HttpRequest, state: &State) -> Reply {
    let filter = state.options.log.filter();
    match headers::wants_json(request) {
        true => Reply::json(&LogLevel { filter }),
        false => Reply::text(format!("{filter}\n")),
    }
}

/// `PUT`: replaces the filter.
pub async fn put(request: &HttpRequest, body: &mut RequestBody, state: &State) -> HandlerResult {
    let mut hold = state.admission.hold();
    let bytes = body
        .read(SizeLimit::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold)
        .await?;
    access_control::reauthorize(state, RequiredPermission::Operate)
        .map_err(Problem::without_request)?;
    let filter = parse_filter(&bytes).map_err(|detail| Problem::new(Code::BadBody, detail))?;
    let previous = state.options.log.filter();
    state.options.log.set_filter(&filter).map_err(|error| {
        let detail = format!(
            "invalid log filter {filter:?}: {error}; expected a comma-separated list of levels (off, error, \
             warn, info, debug, trace) or target=level pairs, such as info,conuredb::http=debug"
        );
        Problem::new(Code::BadBody, detail)
    })?;
    log::info!("log filter changed from {previous} to {filter}");
    Ok(get(request, state))
}

fn parse_filter(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes)
        .map_err(|error| format!("the filter is not valid UTF-8: {error}"))?;
    let text = text.trim();
    if !text.starts_with('{') {
        return Ok(text.to_owned());
    }
    let body: LogLevel = serde_json::from_str(text).map_err(|error| {
        format!("{error}; expected a filter as plain text, or JSON such as {{\"filter\":\"info\"}}")
    })?;
    Ok(body.filter)
}
