//! The retry loop: tries one server after another until it gets a definitive response or the deadline passes.
//!
//! | Result of an attempt | Action |
//! |---|---|
//! | 2xx, or any error response not listed below | return it |
//! | 307 | resend to `Location` immediately, up to [`MAX_REDIRECTS`] times |
//! | no connection, 408, 429, 503 | not applied: try the next server |
//! | 502, 504, broken connection, attempt timeout, silent server | outcome unknown: try the next server if a retry is safe |
//!
//! A round tries each server once, without delay. Between rounds the client uses exponential backoff with jitter, so
//! that clients that failed together do not retry together. `Retry-After` can extend the delay.
//!
//! If no attempt of a write can have been applied so far, it is not retried when the deadline would probably cut the
//! next attempt off. A node without a quorum takes seconds to refuse, and a cut-off attempt would turn a certain "not
//! applied" into an unknown outcome.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH};
use reqwest::{Method, RequestBuilder, Response, Url};
use tokio::time::{Instant, timeout, timeout_at};

use super::call::{
    Call, Failure, MAX_PROBLEM_BYTES, Reply, Retry, classify_error_response, read_body,
};
use super::error::{Applied, ClientError};
use super::liveness::{REQUEST_PROBE_INTERVAL, STREAM_PROBE_INTERVAL};
use super::progress::Progress;
use super::resolver::Resolver;
use super::round::Round;
use super::{Client, Members, timeouts};
use crate::api::cluster::{REQUIRE_HEADER, REQUIRE_MEMBER};

const MAX_REDIRECTS: u32 = 5;

/// The size from which a request body may take long on a slow link.
const LARGE_BODY_BYTES: usize = 64 * 1024;

/// The backoff after the first round, and its upper limit. An election takes a few hundred milliseconds.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A write that is known not to have been applied is retried only if the time left exceeds 5/4 of the longest wait for
/// an error response so far, plus this margin.
const RETRY_MARGIN: Duration = Duration::from_millis(50);

/// The timeout of a background membership refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection of a stream must be replaced.
pub struct StreamLost;

impl Client {
    pub(super) async fn call(&self, call: &Call) -> Result<Reply, ClientError> {
        let client = self.until(self.deadline());
        let _connection = client.admit(call).await?;
        client.call_admitted(call).await
    }

    pub(super) async fn call_admitted(&self, call: &Call) -> Result<Reply, ClientError> {
        self.call_with_retries(call, |server, deadline| self.attempt(server, call, deadline)).await
    }

    /// Runs `attempt` with retries, according to the retry policy of `call`.
    pub(super) async fn call_with_retries<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        call: &Call,
        attempt: impl Fn(String, Instant) -> F,
    ) -> Result<T, ClientError> {
        let (servers, options) = (&self.shared.servers, &self.shared.options);
        let mut started = Instant::now();
        let deadline = self.deadline();
        let mut server = servers.current();
        let mut round = Round::default();
        let mut overall_applied = Applied::No;
        let mut may_log_in_again = call.retry == Retry::Always
            && self.authorization.as_ref().is_some_and(|it| it.starts_with("Basic "));
        let mut slowest_refusal: Option<Duration> = None;
        let mut pending = self.pending.as_ref().map(|calls| calls.add(&server));
        loop {
            pending.iter().for_each(|entry| entry.note_attempt(&server));
            started += self.wait_for_name(&server, call, deadline).await;
            let sent = Instant::now();
            let result =
                self.leave_if_silent(&server, call, attempt(server.clone(), deadline)).await;
            if result.as_ref().map_or_else(Failure::is_definitive, |_| true) {
                servers.set_current(&server);
                self.refresh_members_in_background();
            }
            let failure = match result {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            pending.iter_mut().for_each(|entry| entry.note_failure(&failure.error));
            if failure.error.applied() == Applied::Unknown {
                overall_applied = Applied::Unknown;
            }
            let should_retry = match call.retry {
                Retry::Always => failure.is_transient,
                Retry::IfNotApplied => failure.is_transient && overall_applied == Applied::No,
                Retry::Never => false,
            };
            if let (true, Some(location)) = (round.redirects < MAX_REDIRECTS, &failure.redirect) {
                round.redirects += 1;
                servers.add_redirect_target(&server, location);
                server = location.clone();
                continue;
            }
            // A password that was set again during the request revokes it, and is still valid.
            if failure.extensions.revoked && std::mem::take(&mut may_log_in_again) {
                continue;
            }
            if failure.error.problem().is_some() {
                slowest_refusal = slowest_refusal.max(Some(sent.elapsed()));
            }
            let retry_after = failure.retry_after.unwrap_or_default();
            round.add(server.clone(), failure.error);
            if !should_retry || Instant::now() >= deadline {
                return Err(round.into_error(overall_applied));
            }
            let is_write_known_unapplied =
                overall_applied == Applied::No && call.applied_without_response() != Applied::No;
            let would_exceed_deadline = |delay: Duration| {
                let needed = slowest_refusal.map(|slowest| delay + slowest * 5 / 4 + RETRY_MARGIN);
                is_write_known_unapplied
                    && needed.is_some_and(|time| Instant::now() + time >= deadline)
            };
            server = servers.after(&server);
            if round.tried.contains(&server) {
                let delay = self.shared.backoff.delay(round.number).max(retry_after);
                let is_unreachable = round.is_unreachable() && overall_applied == Applied::No;
                let end = if is_unreachable {
                    deadline.min(started + options.patience)
                } else {
                    deadline
                };
                if Instant::now() + delay >= end || would_exceed_deadline(delay) {
                    return Err(round.into_error(overall_applied));
                }
                tokio::time::sleep(delay).await;
                round = round.next();
            } else if round.number > 0 && would_exceed_deadline(Duration::ZERO) {
                return Err(round.into_refusal());
            }
        }
    }

    /// Waits for the first lookup of a server's name, which is no part of the attempt. Returns the time that this took.
    async fn wait_for_name(&self, server: &str, call: &Call, deadline: Instant) -> Duration {
        let prepare = |server: &str| {
            let url = Url::parse(server).ok()?;
            let host = url
                .domain()
                .filter(|host| !self.shared.resolved_hosts.iter().any(|it| it == host))?;
            Some(Resolver::system().prepare(host))
        };
        let Some(mut lookup) = prepare(server).map(Box::pin) else { return Duration::ZERO };
        if (&mut lookup).now_or_never().is_some() {
            return Duration::ZERO;
        }
        // The other names are looked up meanwhile, in case this server is down.
        let (servers, started) = (self.shared.servers.all(), Instant::now());
        servers.iter().for_each(|other| drop(prepare(other)));
        let limit = if servers.len() > 1 { self.attempt_timeout(call) } else { self.timeout() };
        drop(timeout_at(deadline, timeout(limit, lookup)).await);
        started.elapsed()
    }

    fn attempt_timeout(&self, call: &Call) -> Duration {
        call.attempt_timeout.unwrap_or(self.shared.options.attempt_timeout)
    }

    /// Waits for an attempt. Abandons it if its server is silent, provided that `call` may be sent again.
    async fn leave_if_silent<T>(
        &self,
        server: &str,
        call: &Call,
        attempt: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if call.retry != Retry::Always {
            return attempt.await;
        }
        let result = self.unless_silent(server, REQUEST_PROBE_INTERVAL, attempt).await;
        result.unwrap_or_else(|source| Err(lost(server, call, source)))
    }

    /// Waits for the next chunk of a stream, `Ok(None)` at its end. Fails if the connection breaks, its server is
    /// silent, or nothing arrives within `idle_timeout`.
    pub(super) async fn next_chunk(
        &self,
        server: &str,
        response: &mut Response,
        idle_timeout: Duration,
    ) -> Result<Option<Bytes>, StreamLost> {
        let chunk = self.unless_silent(server, STREAM_PROBE_INTERVAL, response.chunk());
        match timeout(idle_timeout, chunk).await {
            Ok(Ok(Ok(chunk))) => Ok(chunk),
            _ => Err(StreamLost),
        }
    }

    /// Sends `call` to one server once and reads the whole response.
    pub(super) async fn attempt(
        &self,
        server: String,
        call: &Call,
        deadline: Instant,
    ) -> Result<Reply, Failure> {
        let (progress, limit) = (Progress::default(), self.attempt_timeout(call));
        let time_left = deadline.saturating_duration_since(Instant::now());
        let sending = self.request(&server, call).timeout(time_left).send();
        // Buffers hide how much of a large body has arrived, so only the deadline limits its upload.
        let head_limit = if call.body.len() > LARGE_BODY_BYTES { Duration::MAX } else { limit };
        let sent = match timeout(head_limit, sending).await {
            Ok(sent) => sent,
            Err(_) => Err(Box::pin(timeouts::of_request(&self.shared.http)).await),
        };
        let response = check_response(&server, call, sent).await?;
        let headers = response.headers().clone();
        let limit_bytes = self.shared.options.max_reply_bytes;
        let reading = read_body(response, limit_bytes, &progress);
        let body = match progress.unless_stalled(limit, reading).await {
            Ok(body) => body,
            Err(_) => Err(Box::pin(timeouts::of_body()).await),
        };
        let body = body.map_err(|source| lost(&server, call, source))?;
        match body {
            Some(body) => Ok(Reply {
                server,
                headers,
                body,
                applied_if_invalid: call.applied_without_response(),
            }),
            None => Err(Failure::permanent(ClientError::ReplyTooLong {
                server,
                limit_bytes,
                applied: call.applied_without_response(),
            })),
        }
    }

    /// Builds the request to `server`, without a timeout.
    fn request(&self, server: &str, call: &Call) -> RequestBuilder {
        // The eventually consistent store has the members and the users of its Raft cluster.
        let is_for_cluster = |path: &&str| call.target.starts_with(path);
        let base = server.trim_suffix("/eventual");
        let is_eventual = (self.is_eventual || base != server)
            && !["/raft/", "/login", "/whoami", "/access"].iter().any(is_for_cluster);
        let path = if is_eventual { "/eventual" } else { "" };
        let url = format!("{base}{path}{}", call.target);
        let mut request = self.shared.http.request(call.method.clone(), url);
        if call.method != Method::GET {
            // reqwest omits `Content-Length` for an empty body, which the server could not distinguish from a missing
            // body.
            let len_bytes = call.body.len();
            request = request.header(CONTENT_LENGTH, len_bytes).body(call.body.clone());
        }
        for (name, value) in &call.headers {
            request = request.header(name, value);
        }
        if self.shared.servers.has_several() {
            request = request.header(REQUIRE_HEADER, REQUIRE_MEMBER);
        }
        // Never send credentials to an unknown server.
        match &self.authorization {
            Some(authorization)
                if self.shared.servers.all().iter().any(|known| known == server) =>
            {
                request.header(AUTHORIZATION, &**authorization)
            }
            _ => request,
        }
    }

    /// Refreshes the membership in the background if that is due. Failures are ignored: the known servers remain
    /// usable.
    fn refresh_members_in_background(&self) {
        if !self.shared.servers.should_refresh() {
            return;
        }
        let client = self.clone();
        tokio::spawn(async move {
            let server = client.shared.servers.current();
            let deadline = Instant::now() + REFRESH_TIMEOUT;
            let result = client.attempt(server, &Call::get("/raft/config"), deadline).await;
            if let Some(members) = result.ok().and_then(|reply| reply.json::<Members>().ok()) {
                client.discover_servers(&members);
            }
        });
    }

    pub(super) fn discover_servers(&self, members: &Members) {
        let addresses = members.servers.iter().map(|member| member.http_address.as_str());
        self.shared.servers.set_discovered(addresses);
    }

    /// Sends `call` and waits for the response headers, leaving the body to be streamed. The attempt timeout covers
    /// only the headers.
    pub(super) async fn open_response(
        &self,
        server: &str,
        call: &Call,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let after = self.shared.options.attempt_timeout.min(self.timeout());
        let request = self.request(server, call);
        let opening = async { check_response(server, call, request.send().await).await };
        match timeout_at(deadline.min(Instant::now() + after), opening).await {
            Ok(opened) => opened,
            Err(_) => {
                Err(Failure::transient(ClientError::Silent { server: server.to_owned(), after }))
            }
        }
    }
}

/// Returns the failure of a request that may have reached its server.
fn lost(server: &str, call: &Call, source: reqwest::Error) -> Failure {
    let (server, applied) = (server.to_owned(), call.applied_without_response());
    Failure::transient(ClientError::Lost { server, source, applied })
}

/// Returns a 2xx response with its body unread, and converts any other result into a `Failure`.
async fn check_response(
    server: &str,
    call: &Call,
    sent: Result<Response, reqwest::Error>,
) -> Result<Response, Failure> {
    let response = sent.map_err(|source| match source.is_connect() {
        true => Failure::transient(ClientError::Unreachable {
            tried: Vec::new(),
            source,
            applied: Applied::No,
        }),
        false => lost(server, call, source),
    })?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let headers = response.headers().clone();
    let body = read_body(response, MAX_PROBLEM_BYTES, &Progress::default()).await;
    let body = body.ok().flatten().unwrap_or_default();
    Err(classify_error_response(server, call, status, &headers, &body))
}

/// Exponential backoff with jitter between rounds.
pub struct Backoff {
    rng: Mutex<StdRng>,
}

impl Backoff {
    pub fn new(seed: u128) -> Backoff {
        Backoff { rng: Mutex::new(StdRng::seed_from_u64(seed as u64)) }
    }

    /// Returns the delay after round `round` (counted from 0). Half of it is fixed and half is random.
    pub fn delay(&self, round: u32) -> Duration {
        let max_delay = INITIAL_BACKOFF.saturating_mul(1 << round.min(16)).min(MAX_BACKOFF);
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        max_delay.mul_f64(rng.random_range(0.5..=1.0))
    }
}
