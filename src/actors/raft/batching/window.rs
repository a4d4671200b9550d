//! The adaptive batching window: how many commands the next entry waits for, and for how long.
//!
//! Closed-loop clients send their next write shortly after each response. If every entry were proposed as soon as the
//! previous one committed, they would split into alternating groups, each paying for its own entry on every node. One
//! short wait merges the groups. The clients are then *in step*: nearly all of them are in each entry, and almost no
//! command arrives while it is in flight. As long as that holds, an entry waits for nine tenths of the previous entry's
//! command count.
//!
//! Open-loop clients, which send regardless of responses, gain nothing from the wait and are only delayed by it. The
//! window must therefore tell the two kinds apart. If an entry has many commands and few more arrive while it is in
//! flight, the clients are known to be in step. For small entries a *trial* decides: a few entries wait, and if the
//! expected commands do not arrive, entries are proposed immediately again and the next trial is postponed.
//!
//! A steady stream whose gaps are longer than a commit has no late arrivals either, and any wait for it succeeds. Clients in step
//! differ from it in that they arrive together. The wait of a small entry therefore fails if it takes more than half a commit.

use std::time::Duration;

/// The maximum wait of an entry is `BASE_WAIT` plus `WAIT_PER_CLIENT` for each expected client, capped at `MAX_WAIT`.
/// The share per client is the time a slow machine needs to respond and read the next request.
const BASE_WAIT: Duration = Duration::from_millis(2);
const WAIT_PER_CLIENT: Duration = Duration::from_micros(150);
const MAX_WAIT: Duration = Duration::from_millis(24);

/// The wait is also capped at this multiple of the last commit latency, which reflects the speed of the machine.
const MAX_WAIT_COMMIT_LATENCIES: u32 = 6;

/// The number of entries that wait in a trial. Closed-loop clients form up to three alternating groups: the first wait
/// merges two of them, and the second merges all.
const TRIAL_ENTRIES: u32 = 3;

/// The initial and the maximum number of entries between failed trials.
const MIN_TRIAL_BACKOFF_ENTRIES: u32 = 4;
const MAX_TRIAL_BACKOFF_ENTRIES: u32 = 256;

/// The number of successful waits in step after which coincidence is ruled out, and the backoff between trials is
/// reset.
const PROVEN_ENTRIES: u32 = 16;

/// The number of commands from which an entry with few late arrivals proves, without a trial, that the clients are in
/// step. A late arrival is a command that arrives while the entry is in flight.
const MIN_CONCLUSIVE_COMMANDS: usize = 16;

/// Clients are in step if an entry has at least this many times as many commands as arrived during its flight. The
/// factor exceeds [`MAX_WAIT_COMMIT_LATENCIES`], so that open-loop traffic cannot reach it merely by waiting.
const IN_STEP_RATIO: usize = 8;

/// An entry waits for all but `1 / SLACK_DIVISOR` of the clients, to allow for those that have finished and for the
/// slowest.
const SLACK_DIVISOR: usize = 10;

/// The result of an entry's wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitResult {
    /// No other commands were expected, or the entry was large enough without them.
    None,
    TargetReached,
    TimedOut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Entries are proposed immediately. `backoff` more entries remain until the next trial.
    Immediate { backoff: u32 },
    /// A trial is running. `remaining` more trial entries follow the one in flight.
    Trial { remaining: u32 },
    /// The clients are in step. `entries` counts the successful waits, and `has_missed` is set if the last wait failed.
    InStep { entries: u32, has_missed: bool },
}

/// The estimator of the command arrival pattern, which sets the target size of the next batch.
pub(crate) struct BatchWindow {
    state: State,
    /// The number of commands that the next entry waits for.
    target_size: usize,
    /// The number of commands that the previous entry waited for.
    last_target_size: usize,
    /// The result of the previous entry's wait.
    wait: WaitResult,
    /// The commit latency of the previous entry.
    commit_latency: Duration,
    /// The number of entries to skip after the next trial, if that fails.
    next_backoff: u32,
}

impl Default for BatchWindow {
    fn default() -> BatchWindow {
        BatchWindow {
            state: State::Immediate { backoff: MIN_TRIAL_BACKOFF_ENTRIES },
            target_size: 0,
            last_target_size: 0,
            wait: WaitResult::None,
            commit_latency: Duration::ZERO,
            next_backoff: MIN_TRIAL_BACKOFF_ENTRIES,
        }
    }
}

impl BatchWindow {
    /// Returns the number of commands that the next entry waits for.
    pub(crate) fn target_size(&self) -> usize {
        self.target_size
    }

    /// Returns the maximum wait, in whole milliseconds because that is the timer resolution.
    ///
    /// Clients that missed the previous entry wait equally long for the clients that were in it. Proposing their
    /// commands in a separate entry would split the two groups permanently.
    pub(crate) fn max_wait(&self) -> Duration {
        let clients = self.target_size.max(self.last_target_size) as u32;
        let limit = (MAX_WAIT_COMMIT_LATENCIES * self.commit_latency).clamp(BASE_WAIT, MAX_WAIT);
        Duration::from_millis((BASE_WAIT + WAIT_PER_CLIENT * clients).min(limit).as_millis() as u64)
    }

    /// Records that an entry with `commands` commands was proposed. `has_waited` is set if its maximum wait had
    /// elapsed.
    pub(crate) fn proposed(&mut self, commands: usize, has_waited: bool) {
        self.wait = match self.target_size {
            0 | 1 => WaitResult::None,
            target_size if commands >= target_size => WaitResult::TargetReached,
            _ if has_waited => WaitResult::TimedOut,
            _ => WaitResult::None,
        };
        self.last_target_size = std::mem::take(&mut self.target_size);
    }

    /// Like [`BatchWindow::proposed`], for an entry whose first command has waited for `waited`.
    pub(super) fn proposed_after(&mut self, commands: usize, waited: Duration) {
        let is_slow = commands < MIN_CONCLUSIVE_COMMANDS && waited > self.commit_latency / 2;
        self.proposed(commands, waited >= self.max_wait());
        if is_slow && self.wait == WaitResult::TargetReached {
            self.wait = WaitResult::TimedOut;
        }
    }

    /// Records that an entry with `commands` commands committed `commit_latency` after it was proposed. Of the commands that
    /// arrived since, `in_flight` are in uncommitted entries and `waiting` are still queued.
    pub(crate) fn committed(
        &mut self,
        commands: usize,
        commit_latency: Duration,
        in_flight: usize,
        waiting: usize,
    ) {
        self.commit_latency = commit_latency;
        let late_arrivals = in_flight + waiting;
        let total = commands + late_arrivals;
        if total == 1 && self.wait == WaitResult::None {
            return;
        }
        let is_in_step = late_arrivals * IN_STEP_RATIO <= commands;
        let is_conclusive =
            is_in_step && commands >= MIN_CONCLUSIVE_COMMANDS && self.wait != WaitResult::TimedOut;
        self.state = self.next_state(is_in_step);
        if is_conclusive {
            self.next_backoff = MIN_TRIAL_BACKOFF_ENTRIES;
            if let State::Immediate { backoff } = &mut self.state {
                *backoff = MIN_TRIAL_BACKOFF_ENTRIES.min(*backoff);
            }
        }
        if is_conclusive || !matches!(self.state, State::Immediate { .. }) {
            self.target_size = self.target_size.max(total - total / SLACK_DIVISOR);
        }
    }

    fn next_state(&mut self, is_in_step: bool) -> State {
        let wait = if is_in_step { self.wait } else { WaitResult::TimedOut };
        match self.state {
            State::Immediate { backoff: 0 } => State::Trial { remaining: TRIAL_ENTRIES - 1 },
            State::Immediate { backoff } => State::Immediate { backoff: backoff - 1 },
            State::Trial { remaining: 0 } if wait == WaitResult::TargetReached => {
                State::InStep { entries: 0, has_missed: false }
            }
            State::Trial { remaining: 0 } => self.back_off(),
            // Late arrivals are expected before the last entry of a trial, so only a timeout ends it early.
            State::Trial { .. } if self.wait == WaitResult::TimedOut => self.back_off(),
            State::Trial { remaining } => State::Trial { remaining: remaining - 1 },
            State::InStep { entries, .. } if wait == WaitResult::TargetReached => {
                if entries == PROVEN_ENTRIES {
                    self.next_backoff = MIN_TRIAL_BACKOFF_ENTRIES;
                }
                State::InStep { entries: entries.saturating_add(1), has_missed: false }
            }
            in_step if wait == WaitResult::None => in_step,
            // Tolerate one miss: a briefly busy disk or CPU delays even clients that are in step.
            State::InStep { entries, has_missed: false } => {
                State::InStep { entries, has_missed: true }
            }
            State::InStep { .. } => self.back_off(),
        }
    }

    fn back_off(&mut self) -> State {
        let backoff = self.next_backoff;
        self.next_backoff = (2 * backoff).min(MAX_TRIAL_BACKOFF_ENTRIES);
        State::Immediate { backoff }
    }
}

#[cfg(test)]
mod tests;
