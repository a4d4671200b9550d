//! Request logging: every request at debug level, slow requests at warn level, and the audit log.
//!
//! A line has the request's id, method and route, the length and prefix of its key, and the time spent receiving the
//! body and waiting for the node. Values are never logged, nor are query strings, which may contain them. Timing stops
//! at the response headers, so a long-running watch does not count as slow.
//!
//! By default the audit log ([`Audit`]) records administrative requests (cluster, users, roles, backups) and denied
//! requests, with the user who made them. A line is written before the response is sent, and also if the client
//! disconnected before the response (status 499).
//!
//! Lines about slow requests are rate-limited, because they would slow an overloaded node further. So are lines about
//! refused unauthenticated clients, because they would let anyone fill the disk. The next line that is written reports
//! how many were suppressed. The metrics count every request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Frontend;
use super::access_control::{Principal, RequiredPermission};
use super::request_key::RequestKey;
use super::top::{OpenRequest, Registration};
use super::trace::{self, RequestContext};
use crate::logs::{AUDIT, Audit};
use crate::metrics::{InFlight, RefusalReason};
use crate::sync::Mutex;
use crate::types::MAX_ACCOUNT_NAME_BYTES;

/// The maximum number of slow-request lines per second.
const MAX_SLOW_LINES: u32 = 20;

/// The maximum number of audit lines per second about refused, unauthenticated requests.
const MAX_UNAUTHENTICATED_LINES: u32 = 100;

/// The status logged when the client disconnected, as in nginx. The request may still have taken effect.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// The number of characters of a key that are logged, in the request's own encoding.
const MAX_KEY_CHARS: usize = 64;

/// The number of characters of other text that are logged. They hold any user name with the kind of its change.
const MAX_TEXT_CHARS: usize = MAX_ACCOUNT_NAME_BYTES + 64;

/// The routes of the two APIs that take a sample for `top`, and so must not appear in it.
const SAMPLE_ROUTES: [&str; 2] = ["cluster_top", "/cluster/top"];

const ACCESS_TARGET: &str = "conuredb::http::access";
const SLOW_TARGET: &str = "conuredb::http::slow";

/// The properties of a request that are known before it is handled.
pub(crate) struct RequestInfo<'a> {
    pub context: &'a Arc<RequestContext>,
    pub started: Instant,
    pub method: &'static str,
    pub route: &'static str,
    /// The name of the log field that holds the context's key.
    pub key_field: &'static str,
    /// The permission that the request required.
    pub required: RequiredPermission,
    /// Whether the request concerns users, roles or tokens, including logins.
    pub is_access_control: bool,
    /// Whether the request waits for other clients, as for a lock. That time is no load.
    pub waits_for_other_clients: bool,
}

/// A guard that counts a request as in flight, shows it to `top`, and logs it when it ends.
///
/// A server drops the handler's future when the client disconnects. A tracker that is dropped before
/// [`RequestTracker::finish`] therefore logs the status [`CLIENT_CLOSED_REQUEST`].
pub(crate) struct RequestTracker<'a> {
    request: RequestInfo<'a>,
    frontend: &'a Frontend,
    is_finished: bool,
    _in_flight: InFlight,
    _registration: Option<Registration<'a>>,
}

impl<'a> RequestTracker<'a> {
    pub(crate) fn start(frontend: &'a Frontend, request: RequestInfo<'a>) -> Self {
        let _in_flight = InFlight::new(&frontend.metrics.http_in_flight);
        let _registration = (!SAMPLE_ROUTES.contains(&request.route)).then(|| {
            frontend.sampler.register(OpenRequest {
                context: request.context.clone(),
                busy_since: (!request.waits_for_other_clients).then_some(request.started),
                names_key: request.key_field == "key",
            })
        });
        RequestTracker { request, frontend, is_finished: false, _in_flight, _registration }
    }

    /// Records the response in the metrics and the logs.
    pub(crate) fn finish(mut self, status: u16, elapsed: Duration) {
        self.is_finished = true;
        let request = &self.request;
        let elapsed = elapsed.saturating_sub(request.context.sampling_time());
        self.frontend.metrics.observe_request(request.route, request.method, status, elapsed);
        FinishedRequest { request, status, elapsed }.log(self.frontend);
    }
}

impl Drop for RequestTracker<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            let (request, elapsed) = (&self.request, self.request.started.elapsed());
            FinishedRequest { request, status: CLIENT_CLOSED_REQUEST, elapsed }.log(self.frontend);
        }
    }
}

/// A request and its result.
struct FinishedRequest<'a> {
    request: &'a RequestInfo<'a>,
    status: u16,
    elapsed: Duration,
}

impl FinishedRequest<'_> {
    /// Counts the request for its user, and writes it to each log that applies to it.
    fn log(&self, state: &Frontend) {
        self.count_for_user(state);
        if self.is_audited(state.options.audit) {
            self.audit(state);
        }
        if log::log_enabled!(target: ACCESS_TARGET, log::Level::Debug) {
            self.write_line(ACCESS_TARGET, log::Level::Debug, "answered", state);
        }
        let threshold = state.options.slow_request;
        if threshold.is_zero() || self.elapsed < threshold || self.status == CLIENT_CLOSED_REQUEST {
            return;
        }
        state.metrics.http_slow_requests.inc();
        if let Some(suppressed) = state.slow_log_limiter.admit(MAX_SLOW_LINES, Instant::now()) {
            if suppressed > 0 {
                log::warn!(target: SLOW_TARGET, "suppressed log lines for {suppressed} more slow requests");
            }
            self.write_line(SLOW_TARGET, log::Level::Warn, "slow", state);
        }
    }

    fn count_for_user(&self, state: &Frontend) {
        let context = self.request.context;
        let Some(user) = context.user() else { return };
        let refusal = match self.status {
            ..400 => None,
            _ if let Some(reason) = context.refusal.get() => Some(*reason),
            403 => Some(RefusalReason::Permission),
            429 => Some(RefusalReason::Overload),
            _ => None,
        };
        state.metrics.users.with(user, |counters| {
            counters.requests.inc();
            counters.bytes.inc_by(context.bytes());
            refusal.inspect(|reason| counters.count_refusal(*reason));
        });
    }

    /// Formats where the time of a write went. The times at the leader are unknown if a forwarded write has failed.
    fn write_times(&self) -> String {
        let context = self.request.context;
        let phases = context.write_phases.get();
        let admission =
            context.admission_time() + phases.map(|it| it.admission).unwrap_or_default();
        let at_leader = phases.map(|it| {
            let [sync, followers, apply] =
                [it.sync, it.followers, it.apply].map(|it| it.as_millis());
            format!(" sync_ms={sync} followers_ms={followers} apply_ms={apply}")
        });
        format!(" admission_ms={}{}", admission.as_millis(), at_leader.unwrap_or_default())
    }

    fn audit(&self, state: &Frontend) {
        if self.status >= 400 && self.request.context.caller().who == Principal::Unauthenticated {
            match state.unauthenticated_log_limiter.admit(MAX_UNAUTHENTICATED_LINES, Instant::now())
            {
                None => return,
                Some(0) => {}
                Some(suppressed) => {
                    log::info!(target: AUDIT, "suppressed audit lines for {suppressed} more refused unauthenticated requests")
                }
            }
        }
        self.write_line(AUDIT, log::Level::Info, "audit", state);
    }

    /// Returns the user name of a password login that did not succeed.
    fn failed_login_user(&self) -> Option<&str> {
        self.request
            .context
            .login_user
            .get()
            .filter(|_| self.request.context.caller().who == Principal::Unauthenticated)
            .map(|it| &**it)
    }

    fn is_audited(&self, audit: Audit) -> bool {
        let is_refused =
            matches!(self.status, 401 | 403 | 421) || self.failed_login_user().is_some();
        let is_change = matches!(
            self.request.required,
            RequiredPermission::Join
                | RequiredPermission::Operate
                | RequiredPermission::Backup
                | RequiredPermission::Admin
        ) || self.request.is_access_control;
        match audit {
            Audit::None => false,
            Audit::Changes => is_refused || is_change,
            Audit::All => true,
        }
    }

    fn write_line(&self, target: &str, level: log::Level, event: &str, state: &Frontend) {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let client =
            self.request.context.client.map_or_else(String::new, |address| address.to_string());
        // `about` describes a change of access, and a login must not look like one because it stores a token.
        let write = self.request.context.write.get().filter(|_| !self.request.is_access_control);
        let key = match (
            LogField::from_key(self.request.context.key.get()),
            write.and_then(|it| it.keys().next()),
        ) {
            (LogField { len_bytes: 0, .. }, Some(first)) => LogField::from_bytes(first),
            (key, _) => key,
        };
        let about = self.request.context.subject.get().map(|about| format!(" about={about}"));
        let tried = self.failed_login_user().map(|name| format!(" tried={name}"));
        let times = write.filter(|_| target == SLOW_TARGET).map(|_| self.write_times());
        let result = write.and(self.request.context.write_result.get());
        log::log!(
            target: target,
            level,
            "{event} request_id={} method={} route={} {key_field}={} {key_field}_bytes={} status={} ms={} \
             body_ms={} node_ms={}{} served_by={} client={client} user={}{}{}{}{}",
            self.request.context.id,
            self.request.method,
            self.request.route,
            key.text,
            key.len_bytes,
            self.status,
            ms(self.elapsed),
            ms(self.request.context.body_time()),
            ms(self.request.context.node_time()),
            times.unwrap_or_default(),
            state.options.node_name,
            LogField::sanitize(self.request.context.caller().who.name()),
            about.unwrap_or_default(),
            tried.unwrap_or_default(),
            result.map(ToString::to_string).unwrap_or_default(),
            // The keys come last, because log collectors truncate long lines.
            write.map(ToString::to_string).unwrap_or_default(),
            key_field = self.request.key_field,
        );
    }
}

/// The key or range prefix of a request, truncated and escaped for the log.
pub(crate) struct LogField {
    text: String,
    len_bytes: usize,
}

impl LogField {
    /// Formats a raw key.
    pub(crate) fn from_bytes(key: &[u8]) -> LogField {
        let ellipsis = if key.len() > MAX_KEY_CHARS { "…" } else { "" };
        let text = format!("{}{ellipsis}", key[..key.len().min(MAX_KEY_CHARS)].escape_ascii());
        // A space would start another field of the line.
        LogField { text: text.replace(' ', r"\x20"), len_bytes: key.len() }
    }

    pub(crate) fn into_text(self) -> String {
        self.text
    }

    /// Truncates and escapes client-supplied text so that it is a single field value.
    pub(crate) fn sanitize(text: &str) -> Box<str> {
        let mut field = String::new();
        for character in text.chars().take(MAX_TEXT_CHARS) {
            match character {
                ' ' => field.push_str(r"\x20"),
                _ if character.is_alphanumeric() => field.push(character),
                _ => field.extend(character.escape_default()),
            }
        }
        field.extend(text.chars().nth(MAX_TEXT_CHARS).map(|_| '…'));
        field.into()
    }

    /// Formats a key in the encoding of its request.
    fn from_key(key: Option<&RequestKey>) -> LogField {
        let raw = match key {
            None => "",
            Some(RequestKey::Raw(key)) => return LogField::from_bytes(key),
            Some(RequestKey::InPath(raw) | RequestKey::InQuery(raw)) => raw,
        };
        // Estimate the decoded length instead of decoding, because the percent-encoding may be invalid.
        let escapes = raw.bytes().filter(|byte| *byte == b'%').count();
        let mut text = raw.chars().take(MAX_KEY_CHARS).flat_map(char::escape_default).collect();
        if raw.chars().nth(MAX_KEY_CHARS).is_some() {
            text = format!("{text}…");
        }
        LogField { text, len_bytes: raw.len().saturating_sub(2 * escapes) }
    }
}

/// Logs why the response to the current request has ended in the middle. Its client may only see that it is incomplete.
pub(crate) fn log_aborted_response(cause: &str, client: SocketAddr, state: &Frontend) {
    let Some(suppressed) = state.aborted_log_limiter.admit(MAX_SLOW_LINES, Instant::now()) else {
        return;
    };
    if suppressed > 0 {
        log::warn!("suppressed log lines for {suppressed} more aborted responses");
    }
    let id = trace::id().unwrap_or_default();
    log::warn!("aborted a response after it had begun: {cause}; request_id={id} client={client}");
}

/// A per-second limit on log lines.
#[derive(Default)]
pub(crate) struct LineLimiter(Mutex<Window>);

#[derive(Default)]
struct Window {
    started: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl LineLimiter {
    /// Returns the number of lines suppressed since the last one, or `None` if this line must be suppressed too.
    fn admit(&self, max_lines: u32, now: Instant) -> Option<u64> {
        let mut window = self.0.lock();
        if window.started.is_none_or(|started| now >= started + Duration::from_secs(1)) {
            window.started = Some(now);
            window.logged = 0;
        }
        if window.logged >= max_lines {
            window.suppressed += 1;
            return None;
        }
        window.logged += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_prefix_and_length_are_logged_but_never_values() {
        let field = |in_path, query| {
            let LogField { text, len_bytes } =
                LogField::from_key(RequestKey::from_target(in_path, query).as_ref());
            (text, len_bytes)
        };
        let expected = |text: &str, len_bytes| (text.to_owned(), len_bytes);
        assert_eq!(field(Some("a%2fb"), None), expected("a%2fb", 3));
        assert_eq!(field(None, Some("value=secret&key=k")), expected("k", 1));
        assert_eq!(field(None, Some("prefix=user/&limit=1")), expected("user/", 5));
        assert_eq!(field(None, Some("value=secret")), expected("", 0));
        assert_eq!(field(Some("%%%"), None), expected("%%%", 0));
        let (text, len_bytes) = field(Some(&"k".repeat(4_096)), None);
        assert_eq!((text.chars().count(), len_bytes), (MAX_KEY_CHARS + 1, 4_096));
    }

    #[test]
    fn clients_cannot_inject_log_fields_or_lines() {
        assert_eq!(&*LogField::sanitize("a user=ada\n"), r"a\x20user=ada\n");
        assert_eq!(LogField::sanitize(&"n".repeat(1 << 20)).chars().count(), MAX_TEXT_CHARS + 1);
    }

    #[test]
    fn slow_lines_are_rate_limited_and_report_suppressed_count() {
        let (lines, started) = (LineLimiter::default(), Instant::now());
        let logged = (0..50).filter(|_| lines.admit(MAX_SLOW_LINES, started).is_some()).count();
        assert_eq!(logged, MAX_SLOW_LINES as usize);
        let later = started + Duration::from_secs(1);
        assert_eq!(lines.admit(MAX_SLOW_LINES, later), Some(30));
        assert_eq!(lines.admit(MAX_SLOW_LINES, later), Some(0));
    }
}
