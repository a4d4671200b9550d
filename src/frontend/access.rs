//! What is logged of requests: each at debug level, and at warn those that took long.
//!
//! A line names the request by its id, method and route, the key by its length and its beginning, and says where the
//! time went: until the body was there, and while the node was asked. Values are never logged, nor are the texts of
//! queries, which may hold them. Time ends with the head of the reply: a watch is not slow because it lasts.
//!
//! Changes have lines of their own, with the user, for those who must account for them ([`Audit`]). They are written
//! before the answer is sent, and also when the client has left without one ([`CLIENT_LEFT`]).
//!
//! When all is slow, lines about it would make it slower, and strangers could fill the disk with theirs. So a second has only so
//! many of these two kinds, and the next line says how many were left out. The metrics count all.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

use tokio::time::Instant;

use super::Frontend;
use super::gate::{Needs, Who};
use super::trace::Current;
use crate::logs::{AUDIT, Audit};

/// Lines about slow requests in one second.
const MAX_SLOW_LINES: u32 = 20;

/// Lines in one second about those who were refused and have not signed in.
const MAX_STRANGER_LINES: u32 = 100;

/// The status of a request whose client has left, as nginx has it. What it asked for may have been done.
pub const CLIENT_LEFT: u16 = 499;

/// Characters of a key that are told, as it was written in the request.
const KEY_CHARS: usize = 64;

const ACCESS: &str = "conuredb::http::access";
const SLOW: &str = "conuredb::http::slow";

/// A request that has ended.
pub struct Finished<'a> {
    pub current: &'a Current,
    pub method: &'static str,
    pub route: &'static str,
    /// The key, or the prefix of its range, which is spelt only for a line; and how that is called.
    pub key: &'a dyn Fn() -> Spelt,
    pub named: &'static str,
    pub client: Option<SocketAddr>,
    /// What one had to have for it.
    pub needs: Needs,
    /// Whether it is about who may do what, signing in among that.
    pub is_about_access: bool,
    pub status: u16,
    pub elapsed: Duration,
}

impl Finished<'_> {
    /// Logs it, if it is to be.
    pub fn tell(&self, state: &Frontend) {
        if self.is_audited(state.options.audit) {
            self.audit(state);
        }
        if log::log_enabled!(target: ACCESS, log::Level::Debug) {
            self.line(ACCESS, log::Level::Debug, "answered", state);
        }
        let limit = state.options.slow_request;
        if limit.is_zero() || self.elapsed < limit || self.status == CLIENT_LEFT {
            return;
        }
        state.metrics.http_slow_requests.inc();
        if let Some(left_out) = state.slow_lines.take(MAX_SLOW_LINES, Instant::now()) {
            if left_out > 0 {
                log::warn!(target: SLOW, "{left_out} more requests were slow");
            }
            self.line(SLOW, log::Level::Warn, "slow", state);
        }
    }

    fn audit(&self, state: &Frontend) {
        if self.status >= 400 && self.current.caller().who == Who::Anyone {
            match state.stranger_lines.take(MAX_STRANGER_LINES, Instant::now()) {
                None => return,
                Some(0) => {}
                Some(left_out) => {
                    log::info!(target: AUDIT, "{left_out} more strangers were refused")
                }
            }
        }
        self.line(AUDIT, log::Level::Info, "audit", state);
    }

    /// The name that came with a password, unless that was right.
    fn tried(&self) -> Option<&str> {
        self.current
            .tried
            .get()
            .filter(|_| self.current.caller().who == Who::Anyone)
            .map(|it| &**it)
    }

    fn is_audited(&self, audit: Audit) -> bool {
        let is_refused = matches!(self.status, 401 | 403 | 421) || self.tried().is_some();
        let is_change = matches!(self.needs, Needs::Join | Needs::Operate | Needs::Backup)
            || self.is_about_access;
        match audit {
            Audit::None => false,
            Audit::Changes => is_refused || is_change,
            Audit::All => true,
        }
    }

    fn line(&self, target: &str, level: log::Level, what: &str, state: &Frontend) {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let client = self.client.map_or_else(String::new, |from| from.to_string());
        let key = (self.key)();
        let about = self.current.about.get().map(|about| format!(" about={about}"));
        let tried = self.tried().map(|name| format!(" tried={name}"));
        log::log!(
            target: target,
            level,
            "{what} request_id={} method={} route={} {named}={} {named}_bytes={} status={} ms={} body_ms={} node_ms={} \
             served_by={} client={client} user={}{}{}",
            self.current.id,
            self.method,
            self.route,
            key.text,
            key.len_bytes,
            self.status,
            ms(self.elapsed),
            ms(self.current.body_time()),
            ms(self.current.node_time()),
            state.options.node_name,
            self.current.caller().who.name(),
            about.unwrap_or_default(),
            tried.unwrap_or_default(),
            named = self.named,
        );
    }
}

/// How a request wrote its key, or the prefix of its range.
pub struct Spelt {
    text: String,
    len_bytes: usize,
}

impl Spelt {
    /// Of a key as it is.
    pub fn of_bytes(key: &[u8]) -> Spelt {
        let rest = if key.len() > KEY_CHARS { "…" } else { "" };
        let text = format!("{}{rest}", key[..key.len().min(KEY_CHARS)].escape_ascii());
        // A blank would begin another field of the line.
        Spelt { text: text.replace(' ', r"\x20"), len_bytes: key.len() }
    }

    /// A text of a client's as one word of a line.
    pub fn word(text: &str) -> Box<str> {
        Spelt::of_bytes(text.as_bytes()).text.into()
    }

    /// As the path or the query of a request has it.
    pub fn of(rest: Option<&str>, query: Option<&str>) -> Spelt {
        let in_query = || {
            let mut pairs = query.unwrap_or_default().split('&');
            pairs.find_map(|pair| pair.strip_prefix("key=").or(pair.strip_prefix("prefix=")))
        };
        let written = rest.or_else(in_query).unwrap_or_default();
        // It may be no proper spelling of anything: the request may have been refused for that.
        let escapes = written.bytes().filter(|byte| *byte == b'%').count();
        let mut text = written.chars().take(KEY_CHARS).flat_map(char::escape_default).collect();
        if written.chars().nth(KEY_CHARS).is_some() {
            text = format!("{text}…");
        }
        Spelt { text, len_bytes: written.len().saturating_sub(2 * escapes) }
    }
}

/// Bounds the lines of a second.
#[derive(Default)]
pub struct Lines(Mutex<Second>);

#[derive(Default)]
struct Second {
    begun: Option<Instant>,
    told: u32,
    left_out: u64,
}

impl Lines {
    /// Whether there may be another line now; if so, how many were left out before it.
    fn take(&self, most: u32, now: Instant) -> Option<u64> {
        let mut second = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if second.begun.is_none_or(|begun| now >= begun + Duration::from_secs(1)) {
            second.begun = Some(now);
            second.told = 0;
        }
        if second.told >= most {
            second.left_out += 1;
            return None;
        }
        second.told += 1;
        Some(std::mem::take(&mut second.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_told_by_its_length_and_its_beginning_and_a_value_never() {
        let spelt = |rest, query| {
            let Spelt { text, len_bytes } = Spelt::of(rest, query);
            (text, len_bytes)
        };
        let is = |text: &str, len_bytes| (text.to_owned(), len_bytes);
        assert_eq!(spelt(Some("a%2fb"), None), is("a%2fb", 3));
        assert_eq!(spelt(None, Some("value=secret&key=k")), is("k", 1));
        assert_eq!(spelt(None, Some("prefix=user/&limit=1")), is("user/", 5));
        assert_eq!(spelt(None, Some("value=secret")), is("", 0));
        assert_eq!(spelt(Some("%%%"), None), is("%%%", 0));
        let (text, len_bytes) = spelt(Some(&"k".repeat(4_096)), None);
        assert_eq!((text.chars().count(), len_bytes), (KEY_CHARS + 1, 4_096));
    }

    #[test]
    fn no_client_writes_a_field_or_a_line_of_its_own() {
        assert_eq!(&*Spelt::word("a user=ada\n"), r"a\x20user=ada\n");
        assert_eq!(Spelt::word(&"n".repeat(1 << 20)).chars().count(), KEY_CHARS + 1);
    }

    #[test]
    fn lines_about_slow_requests_are_bounded_and_say_what_is_missing() {
        let (lines, begun) = (Lines::default(), Instant::now());
        let told = (0..50).filter(|_| lines.take(MAX_SLOW_LINES, begun).is_some()).count();
        assert_eq!(told, MAX_SLOW_LINES as usize);
        let later = begun + Duration::from_secs(1);
        assert_eq!(lines.take(MAX_SLOW_LINES, later), Some(30));
        assert_eq!(lines.take(MAX_SLOW_LINES, later), Some(0));
    }
}
