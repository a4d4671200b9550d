//! Rate-limited warnings about rejected connections, which unauthenticated clients can cause at will.

use std::fmt;
use std::time::{Duration, Instant};

use crate::sync::Mutex;

const WINDOW: Duration = Duration::from_secs(10);
const MAX_LINES_PER_WINDOW: usize = 20;

/// Logs each distinct line at most once per window, so that one client that keeps retrying does not hide the others.
#[derive(Default)]
pub struct RejectionLog(Mutex<Window>);

#[derive(Default)]
struct Window {
    started: Option<Instant>,
    logged: Vec<String>,
    suppressed: u64,
}

impl RejectionLog {
    pub fn warn(&self, now: Instant, line: fmt::Arguments<'_>) {
        let line = line.to_string();
        match self.admit(now, &line) {
            None => {}
            Some(0) => log::warn!(target: "conuredb::tls", "{line}"),
            Some(count) => {
                log::warn!(target: "conuredb::tls", "{line} ({count} earlier rejections were not logged)");
            }
        }
    }

    /// Returns the number of lines suppressed before this one, or `None` if it is suppressed too.
    fn admit(&self, now: Instant, line: &str) -> Option<u64> {
        let mut window = self.0.lock();
        if window.started.is_none_or(|started| now.duration_since(started) >= WINDOW) {
            window.started = Some(now);
            window.logged.clear();
        }
        if window.logged.len() >= MAX_LINES_PER_WINDOW || window.logged.iter().any(|it| it == line)
        {
            window.suppressed += 1;
            return None;
        }
        window.logged.push(line.to_owned());
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant serves as the origin")]
    fn repeated_and_excess_lines_are_counted_instead_of_logged() {
        let (log, now) = (RejectionLog::default(), Instant::now());
        assert_eq!(["a", "a", "b"].map(|line| log.admit(now, line)), [Some(0), None, Some(1)]);
        let admitted = (0..100).filter_map(|number| log.admit(now, &number.to_string())).count();
        assert_eq!(admitted, MAX_LINES_PER_WINDOW - 2);
        assert_eq!(log.admit(now + WINDOW, "a"), Some(82));
    }
}
