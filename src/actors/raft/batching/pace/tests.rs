//! Clients that wait for their answers, and commands that come by themselves.

use super::*;

const FLIGHT: Duration = Duration::from_millis(1);

impl BatchWindow {
    /// An entry goes and is committed, and so many came meanwhile.
    fn pass(&mut self, commands: usize, has_waited: bool, waiting: usize) {
        self.proposed(commands, has_waited);
        self.committed(commands, FLIGHT, 0, waiting);
    }
}

/// Clients that write again as soon as they are answered, in turns: one group is in the entry that is under way,
/// one waits, one is on its way back. Gives the commands of each entry, and how many of them waited for company.
fn closed(mut waiting: usize, mut returning: usize, entries: usize) -> (Vec<usize>, usize) {
    let (mut pace, mut sizes, mut waits) = (BatchWindow::default(), Vec::new(), 0);
    for _ in 0..entries {
        let is_short = waiting < pace.company();
        waits += usize::from(is_short && waiting > 0);
        if is_short || waiting == 0 {
            waiting += std::mem::take(&mut returning);
        }
        let taken = std::mem::take(&mut waiting);
        pace.proposed(taken, taken < pace.company());
        waiting = std::mem::take(&mut returning);
        pace.committed(taken, FLIGHT, 0, waiting);
        returning = taken;
        sizes.push(taken);
    }
    (sizes, waits)
}

#[test]
fn groups_of_clients_become_one_and_stay_one() {
    for clients in [2, 3, 5, 16, 64, 300] {
        let (sizes, _) = closed(clients / 2, clients - clients / 2, 20);
        assert_eq!(sizes[0], clients / 2);
        assert!(sizes[12..].iter().all(|size| *size == clients), "{clients}: {sizes:?}");
    }
}

#[test]
fn a_client_alone_waits_for_nobody() {
    assert_eq!(closed(1, 0, 1_000), (vec![1; 1_000], 0));
}

/// Commands that come by chance, whoever was answered, at `rate` in a tenth of a millisecond. Entries are committed
/// after five tenths, and wait for company for twenty-five at most. Gives how many of 10,000 did.
fn open(rate: f64) -> usize {
    let mut state = 1u64;
    let mut random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 11) as f64 / (1u64 << 53) as f64
    };
    // Steps of a hundredth, in which two hardly come.
    let mut come = |tenths: usize| (0..tenths * 10).filter(|_| random() < rate / 10.0).count();
    let (mut pace, mut waiting, mut waits) = (BatchWindow::default(), 0, 0);
    for _ in 0..10_000 {
        while waiting == 0 {
            waiting += come(1);
        }
        let mut waited = 0;
        while waiting < pace.company() && waited < 25 {
            (waiting, waited) = (waiting + come(1), waited + 1);
        }
        waits += usize::from(waited > 0);
        let taken = std::mem::replace(&mut waiting, come(5));
        pace.pass(taken, waited == 25, waiting);
    }
    waits
}

#[test]
fn commands_that_come_by_themselves_rarely_wait() {
    for rate in [0.02, 0.1, 0.4, 1.6, 6.0] {
        let waits = open(rate);
        assert!(waits < 500, "{rate}: {waits} of 10,000 entries waited");
    }
    assert!(open(1.6) > 0, "there are trials");
}

/// What an entry of so many commands has as company behind it, when so many came since.
fn company_behind(commands: usize, under_way: usize, waiting: usize) -> usize {
    let mut pace = BatchWindow::default();
    pace.proposed(commands, false);
    pace.committed(commands, FLIGHT, under_way, waiting);
    pace.company()
}

#[test]
fn many_commands_beside_whom_hardly_anybody_came_are_in_step_at_once() {
    assert_eq!(company_behind(64, 0, 0), 58);
    assert_eq!(company_behind(64, 0, 8), 65);
    assert_eq!(company_behind(16, 0, 0), 15);
    assert_eq!(company_behind(15, 0, 0), 0, "that may be luck");
    assert_eq!(company_behind(64, 0, 9), 0);
    assert_eq!(company_behind(64, 9, 0), 0, "those under way came since, too");
}

#[test]
fn a_burst_that_nobody_follows_has_one_wait() {
    let mut pace = BatchWindow::default();
    pace.pass(64, false, 0);
    assert_eq!(pace.company(), 58);
    pace.pass(16, true, 0);
    assert_eq!(pace.company(), 0);
}

#[test]
fn an_entry_waits_longer_for_many_clients_of_a_slow_machine() {
    let hold_ms = |clients, flight_us| {
        let mut pace = BatchWindow::default();
        pace.proposed(clients, false);
        pace.committed(clients, Duration::from_micros(flight_us), 0, 0);
        let behind = pace.hold();
        pace.proposed(clients, false);
        assert_eq!(pace.hold(), behind, "those who missed the entry wait as long");
        behind.as_millis()
    };
    assert_eq!([1, 64, 512].map(|clients| hold_ms(clients, 10_000)), [2, 10, 24]);
    assert_eq!([100, 1_000, 3_000].map(|flight_us| hold_ms(512, flight_us)), [2, 6, 18]);
}

#[test]
fn a_trial_that_ends_in_strays_puts_off_the_next() {
    let mut pace = BatchWindow::default();
    let mut until_trial = || {
        let mut entries = 0;
        while pace.company() == 0 {
            pace.pass(4, false, 4);
            entries += 1;
        }
        for _ in 0..TRIAL_ENTRIES {
            let company = pace.company();
            assert!(company >= 8, "{company}");
            pace.pass(company, false, company / 2);
        }
        assert_eq!(pace.company(), 0);
        entries
    };
    assert_eq!([until_trial(), until_trial(), until_trial()], [5, 5, 9]);
    (0..6).for_each(|_| {
        until_trial();
    });
    assert_eq!([until_trial(), until_trial()], [257, 257], "there is a longest");

    // Clients who are surely in step: it comes soon.
    pace.pass(64, false, 0);
    for _ in 0..4 {
        pace.pass(4, false, 4);
        assert_eq!(pace.company(), 0);
    }
    pace.pass(4, false, 4);
    assert_eq!(pace.company(), 8);
}

#[test]
fn chance_pairs_rarely_wait() {
    // Two commands at once, now and then, and long nothing beside them.
    let mut pace = BatchWindow::default();
    let mut waits = 0;
    for entry in 0..10_000 {
        let commands = if entry % 20 == 0 { 2 } else { 1 };
        let has_waited = commands < pace.company();
        waits += usize::from(has_waited);
        pace.pass(commands, has_waited, 0);
    }
    assert!((1..100).contains(&waits), "{waits} of 10,000 entries waited");
}

#[test]
fn clients_in_step_bear_one_delay_and_part_when_they_are_gone() {
    let mut pace = BatchWindow::default();
    let mut step = |commands: usize, has_waited| {
        pace.pass(commands, has_waited, 0);
        pace.company()
    };
    (0..50).for_each(|_| {
        step(8, false);
    });
    assert_eq!(step(8, false), 8);
    assert_eq!(step(3, true), 3, "the others are late");
    assert_eq!(step(8, false), 8);
    assert_eq!(step(3, true), 3);
    assert_eq!(step(1, true), 0, "they are gone");
}

#[test]
fn an_entry_that_is_large_before_all_are_there_says_nothing() {
    let mut pace = BatchWindow::default();
    for _ in 0..50 {
        pace.pass(100, false, 0);
    }
    assert_eq!(pace.company(), 90);
    let state = pace.state;
    pace.pass(60, false, 0);
    assert_eq!(pace.state, state);
}
