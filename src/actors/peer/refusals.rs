//! The rate limit for log lines about refused peer connections. A refused member retries ten times a second.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// The minimum interval between two lines with the same host and reason.
pub const REPEAT_AFTER: Duration = Duration::from_mins(1);

/// The most lines in that interval.
const MAX_LINES: usize = 32;

/// The hosts and reasons that were logged recently.
#[derive(Default)]
pub(super) struct Refusals(Mutex<BTreeMap<(String, String), Instant>>);

impl Refusals {
    /// Logs a refusal, at debug level if it is a repeat.
    pub(crate) fn log(&self, level: log::Level, from: &str, reason: &str) {
        let is_shown = level < log::Level::Debug && self.admit(from, reason);
        let level = if is_shown { level } else { log::Level::Debug };
        log::log!(target: "conuredb::actors::peer::listener", level, "refused peer connection from {from}: {reason}");
    }

    fn admit(&self, from: &str, reason: &str) -> bool {
        let host = from.rsplit_once(':').map_or(from, |(host, _)| host);
        let key = (host.to_owned(), reason.to_owned());
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < REPEAT_AFTER);
        let is_new = logged.len() < MAX_LINES && !logged.contains_key(&key);
        if is_new {
            logged.insert(key, Instant::now());
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_host_and_reason_is_logged_once_a_minute() {
        let refusals = Refusals::default();
        let alternating = (0..100)
            .filter(|port| refusals.admit(&format!("a:{port}"), ["one", "other"][port % 2]));
        assert_eq!(alternating.count(), 2);
        let hosts = (0..100).filter(|host| refusals.admit(&format!("{host}:1"), "one"));
        assert_eq!(hosts.count(), MAX_LINES - 2);
        tokio::time::advance(REPEAT_AFTER).await;
        assert!(refusals.admit("a:1", "one"));
    }
}
