//! `top`: a live table of all members of the cluster.
//!
//! Each member is queried directly, so a partitioned member is shown as it sees itself, and an unresponsive one is
//! shown as such. Request rates and latencies are computed from the difference between two samples.
//!
//! ```text
//! top.rs        the loop: sampling, keyboard input, the alternate screen
//! ranking.rs    `top --by`: who or what causes the load
//! requests.rs   the requests that count as reads and writes
//! sample.rs     a sample of all members, and the difference between two samples
//! ```

mod ranking;
mod requests;
mod sample;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use crossterm::terminal::{
    self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode,
    enable_raw_mode,
};
use crossterm::{execute, queue};
use futures_util::future::try_join;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::exit::Failure;
use super::output::Output;
use super::run::Session;
use super::{columns, health, membership};
use crate::api::cluster::REPLICA_ROLE;
use sample::{ClusterSample, Row};
pub(crate) use sample::{reason_for_listing, serves_only_keys};

/// Timeout for a member's response: longer than a stall of a busy machine, but short enough for a user to wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval for polling the keyboard.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

const HEADINGS: [&str; 12] = [
    "NODE", "ROLE", "TERM", "LAG", "APPLIED", "REVISION", "READ/S", "WRITE/S", "P50", "P99",
    "DISK", "HTTP",
];

impl Session {
    pub(super) async fn top(&self, once: bool, interval: Duration) -> Result<(), Failure> {
        if once {
            let timeout = self.client.timeout().min(RESPONSE_TIMEOUT);
            let members = membership::list(&self.client).await?;
            let samples = ClusterSample::collect_pair(&self.client, members, interval, timeout);
            let ((first, second), health) = tokio::join!(samples, health::fetch(&self.client));
            let rows = second.rows_since(&first);
            let document = json!({ "members": rows.iter().map(Row::json).collect::<Vec<_>>() });
            return self.print_with_health(table(&rows), document, health?.as_ref());
        }
        let mut previous: Option<ClusterSample> = None;
        let render = async || {
            let (sample, health) = try_join(
                ClusterSample::collect(&self.client, RESPONSE_TIMEOUT),
                health::fetch(&self.client),
            )
            .await?;
            let rows = sample.rows_since(previous.as_ref().unwrap_or(&sample));
            previous = Some(sample);
            Ok(format!("{}\n{}", table(&rows), health::rows(health.as_ref())))
        };
        self.show_live(interval, "", render).await
    }

    /// Shows `placeholder`, and then the result of `render` at most once per `interval`, until the user quits.
    async fn show_live(
        &self,
        interval: Duration,
        placeholder: &str,
        mut render: impl AsyncFnMut() -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        if self.output == Output::Json || !self.is_terminal {
            return Err(Failure::NoTerminal);
        }
        let screen = Screen::enter()?;
        let mut keys = KeyReader::spawn();
        screen.draw(placeholder)?;
        loop {
            let next = Instant::now() + interval;
            let text = tokio::select! {
                text = render() => text,
                () = keys.wait_for_quit() => return Ok(()),
            };
            screen.draw(&text.unwrap_or_else(|error| format!("{error}\n")))?;
            tokio::select! {
                () = sleep_until(next) => {}
                () = keys.wait_for_quit() => return Ok(()),
            }
        }
    }
}

fn table(rows: &[Row]) -> String {
    let are_replicas = rows.iter().any(|row| row.role == REPLICA_ROLE);
    let is_shown = |heading: &&str| !are_replicas || !["TERM", "APPLIED"].contains(heading);
    let cells = |row: &Row| {
        let cells = HEADINGS.iter().zip(row.cells());
        cells.filter_map(|(heading, cell)| is_shown(heading).then_some(cell)).collect()
    };
    let headings = Vec::from_iter(HEADINGS.into_iter().filter(is_shown));
    columns::table(&headings, &rows.iter().map(cells).collect::<Vec<_>>())
}

/// The terminal's alternate screen, which is left on drop.
struct Screen;

impl Screen {
    fn enter() -> Result<Screen, Failure> {
        enable_raw_mode().map_err(terminal_error)?;
        // From here on, dropping `screen` restores the terminal.
        let screen = Screen;
        execute!(io::stdout(), EnterAlternateScreen, Hide).map_err(terminal_error)?;
        Ok(screen)
    }

    /// Draws `text` from the top, clipped to the size of the terminal.
    fn draw(&self, text: &str) -> Result<(), Failure> {
        let (columns, lines) = terminal::size().map_err(terminal_error)?;
        let mut out = io::stdout().lock();
        let (text, footer) = (crate::text::escape_controls(text), "Press q to quit");
        let visible = text.lines().take(usize::from(lines).saturating_sub(2)).chain(["", footer]);
        queue!(out, MoveTo(0, 0)).map_err(terminal_error)?;
        for (number, line) in visible.enumerate() {
            let line: String = line.chars().take(columns.into()).collect();
            queue!(out, MoveTo(0, number as u16), Clear(ClearType::CurrentLine))
                .map_err(terminal_error)?;
            write!(out, "{line}").map_err(terminal_error)?;
        }
        queue!(out, Clear(ClearType::FromCursorDown)).map_err(terminal_error)?;
        out.flush().map_err(terminal_error)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        leave_screen();
    }
}

fn terminal_error(why: io::Error) -> Failure {
    Failure::Terminal(why.to_string())
}

/// Restores the terminal. Does nothing if it was not changed or if there is no terminal.
pub(crate) fn leave_screen() {
    if terminal::is_raw_mode_enabled().unwrap_or(false) {
        let _ = execute!(io::stdout(), LeaveAlternateScreen, Show);
        let _ = disable_raw_mode();
    }
}

/// A thread that reads the keyboard until this is dropped. In raw mode Ctrl-C is an ordinary key.
struct KeyReader {
    quits: mpsc::Receiver<()>,
    should_stop: Arc<AtomicBool>,
    reader: Option<tokio::task::JoinHandle<()>>,
}

impl KeyReader {
    fn spawn() -> KeyReader {
        let (quit, quits) = mpsc::channel(1);
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop_flag = should_stop.clone();
        let reader = tokio::task::spawn_blocking(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                match event::poll(KEY_POLL_INTERVAL)
                    .and_then(|is_ready| is_ready.then(event::read).transpose())
                {
                    Ok(Some(Event::Key(key))) if is_quit_key(&key) => drop(quit.try_send(())),
                    Ok(_) => {}
                    // The terminal is gone.
                    Err(_) => {
                        let _ = quit.try_send(());
                        return;
                    }
                }
            }
        });
        KeyReader { quits, should_stop, reader: Some(reader) }
    }

    /// Resolves when the user quits, after the thread has stopped reading the keyboard.
    async fn wait_for_quit(&mut self) {
        self.quits.recv().await;
        self.should_stop.store(true, Ordering::Relaxed);
        if let Some(reader) = self.reader.take() {
            let _ = reader.await;
        }
    }
}

impl Drop for KeyReader {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }
}

fn is_quit_key(key: &KeyEvent) -> bool {
    let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    key.kind != KeyEventKind::Release
        && (is_ctrl_c || matches!(key.code, KeyCode::Char('q' | 'Q') | KeyCode::Esc))
}
