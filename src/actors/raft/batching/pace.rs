//! How many commands the next entry waits for, and for how long.
//!
//! Clients that wait for an answer before they write again return soon after it. If each entry left as soon as the last one is
//! committed, they would split into groups that take turns, and each group would pay for an entry on every node. One short
//! wait merges the groups. The clients are *in step* then: nearly all of them are in each entry, so hardly any command
//! arrives while it is in flight. As long as that holds, an entry waits for nine tenths of the commands that the last one had.
//!
//! Clients that do not wait for answers gain nothing by that, and the wait delays them. With many commands in an entry, few
//! late ones prove that clients are in step. With few, a trial decides: some entries wait, and when the expected commands do
//! not come, entries leave at once again and the next trial comes later.

use std::time::Duration;

/// How long an entry waits at most to become larger: so long, and for each client that is expected back what a slow machine takes
/// to answer it and read its next request, up to a bound.
const HOLD: Duration = Duration::from_millis(2);
const HOLD_PER_CLIENT: Duration = Duration::from_micros(150);
const LONGEST_HOLD: Duration = Duration::from_millis(24);

/// Nor does it wait for longer than so many entries take to be committed, which tells how slow the machine is.
const HOLD_FLIGHTS: u32 = 6;

/// Entries that wait in a trial. The first brings two of three groups of clients together, the second all of them.
const TRIAL_ENTRIES: u32 = 3;

/// Entries from one trial to the next, after one that failed and after many.
const PAUSE_ENTRIES: u32 = 4;
const MAX_PAUSE_ENTRIES: u32 = 256;

/// Entries in step after which it was not luck.
const PROVEN_ENTRIES: u32 = 16;

/// Commands among which it is not luck that hardly anybody came since.
const SURE_COMMANDS: usize = 16;

/// So many times as many as came since have to be in an entry. It is above [`HOLD_FLIGHTS`], so that commands
/// which come by themselves do not gather that many by a wait.
const STRAY_PART: usize = 8;

/// That part of the clients may stay away: those who are done, and the slowest.
const AWAY_PART: usize = 10;

/// What an entry's wait was good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    /// There was nobody to wait for, or it was large enough.
    None,
    Met,
    Missed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Entries go at once; so many more before the next trial.
    Apart { pause: u32 },
    /// So many entries of a trial follow the one under way.
    Trial { left: u32 },
    /// So many entries waited with success, and whether the last did not.
    InStep { entries: u32, has_missed: bool },
}

/// What is known of how commands come.
pub struct BatchWindow {
    state: State,
    /// Commands that the next entry waits for.
    company: usize,
    /// Those that the last one waited for, and what became of that.
    last_company: usize,
    wait: Wait,
    /// How long the last one took to be committed.
    flight: Duration,
    /// Entries between the next trial and the one after it, should it fail.
    next_pause: u32,
}

impl Default for BatchWindow {
    fn default() -> BatchWindow {
        BatchWindow {
            state: State::Apart { pause: PAUSE_ENTRIES },
            company: 0,
            last_company: 0,
            wait: Wait::None,
            flight: Duration::ZERO,
            next_pause: PAUSE_ENTRIES,
        }
    }
}

impl BatchWindow {
    /// Commands that the next entry waits for, for a while.
    pub fn company(&self) -> usize {
        self.company
    }

    /// How long that while is, in the whole milliseconds that timers count. Clients that missed the last entry wait as long for
    /// those who are in it: an entry of their own would part them for good.
    pub fn hold(&self) -> Duration {
        let clients = self.company.max(self.last_company) as u32;
        let longest = (HOLD_FLIGHTS * self.flight).clamp(HOLD, LONGEST_HOLD);
        Duration::from_millis((HOLD + HOLD_PER_CLIENT * clients).min(longest).as_millis() as u64)
    }

    /// An entry of so many commands goes, perhaps because it has waited for long enough.
    pub fn proposed(&mut self, commands: usize, has_waited: bool) {
        self.wait = match self.company {
            0 | 1 => Wait::None,
            company if commands >= company => Wait::Met,
            _ if has_waited => Wait::Missed,
            _ => Wait::None,
        };
        self.last_company = std::mem::take(&mut self.company);
    }

    /// An entry of so many commands is committed, so long after it was proposed. Of those that came since, so many are in entries
    /// under way, and so many wait.
    pub fn committed(
        &mut self,
        commands: usize,
        flight: Duration,
        under_way: usize,
        waiting: usize,
    ) {
        self.flight = flight;
        let strays = under_way + waiting;
        let everybody = commands + strays;
        if everybody == 1 && self.wait == Wait::None {
            return;
        }
        let is_in_step = strays * STRAY_PART <= commands;
        let is_sure = is_in_step && commands >= SURE_COMMANDS && self.wait != Wait::Missed;
        self.state = self.follow(is_in_step);
        if is_sure {
            self.next_pause = PAUSE_ENTRIES;
            if let State::Apart { pause } = &mut self.state {
                *pause = PAUSE_ENTRIES.min(*pause);
            }
        }
        if is_sure || !matches!(self.state, State::Apart { .. }) {
            self.company = self.company.max(everybody - everybody / AWAY_PART);
        }
    }

    fn follow(&mut self, is_in_step: bool) -> State {
        let wait = if is_in_step { self.wait } else { Wait::Missed };
        match self.state {
            State::Apart { pause: 0 } => State::Trial { left: TRIAL_ENTRIES - 1 },
            State::Apart { pause } => State::Apart { pause: pause - 1 },
            State::Trial { left: 0 } if wait == Wait::Met => {
                State::InStep { entries: 0, has_missed: false }
            }
            State::Trial { left: 0 } => self.apart(),
            // That others come is no wonder before the last of them.
            State::Trial { .. } if self.wait == Wait::Missed => self.apart(),
            State::Trial { left } => State::Trial { left: left - 1 },
            State::InStep { entries, .. } if wait == Wait::Met => {
                if entries == PROVEN_ENTRIES {
                    self.next_pause = PAUSE_ENTRIES;
                }
                State::InStep { entries: entries.saturating_add(1), has_missed: false }
            }
            in_step if wait == Wait::None => in_step,
            // A disk or a processor that is busy for a moment delays the best.
            State::InStep { entries, has_missed: false } => {
                State::InStep { entries, has_missed: true }
            }
            State::InStep { .. } => self.apart(),
        }
    }

    fn apart(&mut self) -> State {
        let pause = self.next_pause;
        self.next_pause = (2 * pause).min(MAX_PAUSE_ENTRIES);
        State::Apart { pause }
    }
}

#[cfg(test)]
mod tests;
