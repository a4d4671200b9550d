//! `/log-level`: reads and changes the log filter at runtime.
//!
//! A change affects only one node and lasts until its process exits. The initial filter is the setting `log_level`.

use actix_web::HttpRequest;
use serde::{Deserialize, Serialize};

use super::relay;
use crate::frontend::Frontend;
use crate::http::State;
use crate::http::access_control::{self, RequiredPermission};
use crate::http::contract::parameters::NODE;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::headers;
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::logs::{LogFormat, LogSwitch, MAX_FILTER_BYTES};
use conure_node::actors::messages::RequestError;
use conure_node::actors::messages::relay::NodeRequest;

/// The maximum body size: a filter as JSON, with every character escaped.
const MAX_BODY_BYTES: usize = 6 * MAX_FILTER_BYTES + 64;

/// The JSON form of the body. A plain-text body is the filter itself.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LogLevel {
    filter: String,
}

/// `GET`: returns the current filter.
pub(crate) async fn get(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    Ok(reply(relay::execute(NodeRequest::LogFilter, &params, state).await?, request))
}

/// `PUT`: replaces the filter.
pub(crate) async fn put(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[NODE])?;
    let mut hold = state.admission.hold();
    let bytes = body
        .read(SizeLimit::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold)
        .await?;
    access_control::reauthorize(state, RequiredPermission::Operate)
        .map_err(Problem::without_request)?;
    let filter = parse_filter(&bytes).map_err(|detail| Problem::new(Code::BadBody, detail))?;
    LogSwitch::new(&filter, LogFormat::Text).map_err(|error| {
        let detail = format!(
            "invalid log filter {filter:?}: {error}; expected a comma-separated list of levels (off, error, \
             warn, info, debug, trace) or target=level pairs, such as info,conuredb::http=debug"
        );
        Problem::new(Code::BadBody, detail)
    })?;
    Ok(reply(relay::execute(NodeRequest::SetLogFilter(filter), &params, state).await?, request))
}

/// Replaces the filter of this node, and returns the new one.
pub(crate) fn set(filter: &str, state: &Frontend) -> Result<String, RequestError> {
    let switch = &state.options.log;
    let previous = switch.filter();
    switch
        .set_filter(filter)
        .map_err(|error| RequestError::Refused { detail: error.to_string() })?;
    log::info!("log filter changed from {previous} to {filter}");
    Ok(switch.filter())
}

fn reply(filter: String, request: &HttpRequest) -> Reply {
    if headers::wants_json(request) {
        Reply::json(&LogLevel { filter })
    } else {
        Reply::text(format!("{filter}\n"))
    }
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
