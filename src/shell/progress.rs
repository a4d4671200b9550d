//! Progress of a long-running command, shown on standard error if that is a terminal.

use indicatif::{ProgressBar, ProgressStyle};

/// A progress bar that shows the bytes or keys processed, and the total if known. It is cleared on drop.
pub struct Progress(ProgressBar);

impl Progress {
    /// Starts a progress bar, or a spinner if `total_bytes` is unknown. Nothing is shown unless standard error is a
    /// terminal.
    pub fn new(label: &'static str, total_bytes: Option<u64>) -> Progress {
        let (bar, template) = match total_bytes {
            Some(total) => {
                (ProgressBar::new(total), "{msg} {wide_bar} {bytes} of {total_bytes}, {eta} left")
            }
            None => (ProgressBar::new_spinner(), "{msg} {bytes}, {bytes_per_sec}"),
        };
        Progress::styled(bar, label, template)
    }

    /// Works like `new`, but counts keys.
    pub(crate) fn of_keys(label: &'static str, total_keys: Option<u64>) -> Progress {
        let (bar, template) = match total_keys {
            Some(total) => (
                ProgressBar::new(total),
                "{msg} {wide_bar} {human_pos} of {human_len} keys, {eta} left",
            ),
            None => (ProgressBar::new_spinner(), "{msg} {human_pos} keys"),
        };
        Progress::styled(bar, label, template)
    }

    fn styled(bar: ProgressBar, label: &'static str, template: &str) -> Progress {
        let style = ProgressStyle::with_template(template);
        bar.set_style(style.expect("the progress template is valid"));
        bar.set_message(label);
        Progress(bar)
    }

    pub fn set_with_total(&self, done_bytes: u64, total_bytes: u64) {
        self.0.set_length(total_bytes);
        self.set(done_bytes);
    }

    pub fn set(&self, done: u64) {
        self.0.set_position(done);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
