//! Suppression of a warning or error that a retry loop keeps repeating word for word.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::sync::Mutex;

/// A line that recurs after a longer gap reports a new event, and is logged.
const MAX_GAP: Duration = Duration::from_secs(6);

/// The interval at which a line that keeps repeating is logged.
const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// The maximum number of remembered lines. Beyond it they are forgotten, and each is logged once more.
const MAX_LINES: usize = 256;

/// The recent warnings and errors, by their text.
#[derive(Default)]
pub(super) struct Repeats(Mutex<HashMap<String, Line>>);

struct Line {
    logged_at: Instant,
    seen_at: Instant,
    suppressed: u64,
}

impl Repeats {
    /// Returns how often `text` was suppressed since it was last logged, or `None` if it is suppressed now.
    pub(super) fn admit(&self, now: Instant, text: &str) -> Option<u64> {
        let mut lines = self.0.lock();
        if let Some(line) = lines.get_mut(text)
            && now - line.seen_at <= MAX_GAP
            && now - line.logged_at < REMINDER_INTERVAL
        {
            (line.seen_at, line.suppressed) = (now, line.suppressed + 1);
            return None;
        }
        let suppressed = lines.remove(text).map_or(0, |line| line.suppressed);
        if lines.len() >= MAX_LINES {
            lines.clear();
        }
        lines.insert(text.to_owned(), Line { logged_at: now, seen_at: now, suppressed: 0 });
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "any instant serves as the origin")]
    fn line_that_repeats_every_second_is_logged_once_a_minute() {
        let (repeats, origin) = (Repeats::default(), Instant::now());
        let admit = |second, text| repeats.admit(origin + Duration::from_secs(second), text);
        let logged = (0..=120).filter_map(|second| Some((second, admit(second, "failed")?)));
        assert_eq!(Vec::from_iter(logged), [(0, 0), (60, 59), (120, 59)]);
        assert_eq!(admit(121, "another"), Some(0));
        assert_eq!(admit(121 + MAX_GAP.as_secs(), "failed"), Some(0), "a new event");
    }
}
