//! Tests of the batching window with closed-loop and open-loop clients.

use super::*;

const COMMIT_LATENCY: Duration = Duration::from_millis(1);

impl BatchWindow {
    /// Proposes and commits one entry, while `waiting` further commands arrive.
    fn commit_entry(&mut self, commands: usize, has_waited: bool, waiting: usize) {
        self.proposed(commands, has_waited);
        self.committed(commands, COMMIT_LATENCY, 0, waiting);
    }
}

/// Simulates closed-loop clients in alternating groups: one in the entry in flight, one queued, one about to send
/// again. Returns the size of each entry and the number of entries that waited for more commands.
fn simulate_closed_loop(
    mut waiting: usize,
    mut returning: usize,
    entries: usize,
) -> (Vec<usize>, usize) {
    let (mut window, mut sizes, mut waits) = (BatchWindow::default(), Vec::new(), 0);
    for _ in 0..entries {
        let is_short = waiting < window.target_size();
        waits += usize::from(is_short && waiting > 0);
        if is_short || waiting == 0 {
            waiting += std::mem::take(&mut returning);
        }
        let batch_size = std::mem::take(&mut waiting);
        window.proposed(batch_size, batch_size < window.target_size());
        waiting = std::mem::take(&mut returning);
        window.committed(batch_size, COMMIT_LATENCY, 0, waiting);
        returning = batch_size;
        sizes.push(batch_size);
    }
    (sizes, waits)
}

#[test]
fn client_groups_merge_and_stay_merged() {
    for clients in [2, 3, 5, 16, 64, 300] {
        let (sizes, _) = simulate_closed_loop(clients / 2, clients - clients / 2, 20);
        assert_eq!(sizes[0], clients / 2);
        assert!(sizes[12..].iter().all(|size| *size == clients), "{clients}: {sizes:?}");
    }
}

#[test]
fn single_client_never_waits() {
    assert_eq!(simulate_closed_loop(1, 0, 1_000), (vec![1; 1_000], 0));
}

/// Simulates open-loop arrivals at `rate` commands per 0.1 ms. Entries commit after 0.5 ms and wait at most 2.5 ms.
/// Returns how many of 10,000 entries waited.
fn simulate_open_loop(rate: f64) -> usize {
    let mut state = 1u64;
    let mut random = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 11) as f64 / (1u64 << 53) as f64
    };
    // Use steps of 0.01 ms, in which two arrivals are unlikely.
    let mut arrivals = |tenths: usize| (0..tenths * 10).filter(|_| random() < rate / 10.0).count();
    let (mut window, mut waiting, mut waits) = (BatchWindow::default(), 0, 0);
    for _ in 0..10_000 {
        while waiting == 0 {
            waiting += arrivals(1);
        }
        let mut waited = 0;
        while waiting < window.target_size() && waited < 25 {
            (waiting, waited) = (waiting + arrivals(1), waited + 1);
        }
        waits += usize::from(waited > 0);
        let batch_size = std::mem::replace(&mut waiting, arrivals(5));
        window.commit_entry(batch_size, waited == 25, waiting);
    }
    waits
}

#[test]
fn open_loop_commands_rarely_wait() {
    for rate in [0.02, 0.1, 0.4, 1.6, 6.0] {
        let waits = simulate_open_loop(rate);
        assert!(waits < 500, "{rate}: {waits} of 10,000 entries waited");
    }
    assert!(simulate_open_loop(1.6) > 0, "trials still run");
}

/// Returns the target batch size after an entry of `commands` commands, given the arrivals during its flight.
fn target_size_after(commands: usize, in_flight: usize, waiting: usize) -> usize {
    let mut window = BatchWindow::default();
    window.proposed(commands, false);
    window.committed(commands, COMMIT_LATENCY, in_flight, waiting);
    window.target_size()
}

#[test]
fn large_batch_with_few_late_arrivals_needs_no_trial() {
    assert_eq!(target_size_after(64, 0, 0), 58);
    assert_eq!(target_size_after(64, 0, 8), 65);
    assert_eq!(target_size_after(16, 0, 0), 15);
    assert_eq!(target_size_after(15, 0, 0), 0, "a small batch may be a coincidence");
    assert_eq!(target_size_after(64, 0, 9), 0);
    assert_eq!(target_size_after(64, 9, 0), 0, "commands in flight count as late arrivals too");
}

#[test]
fn isolated_burst_causes_one_wait() {
    let mut window = BatchWindow::default();
    window.commit_entry(64, false, 0);
    assert_eq!(window.target_size(), 58);
    window.commit_entry(16, true, 0);
    assert_eq!(window.target_size(), 0);
}

#[test]
fn an_entry_waits_longer_for_many_clients_of_a_slow_machine() {
    let wait_ms = |clients, latency_us| {
        let mut window = BatchWindow::default();
        window.proposed(clients, false);
        window.committed(clients, Duration::from_micros(latency_us), 0, 0);
        let wait_after_commit = window.max_wait();
        window.proposed(clients, false);
        assert_eq!(
            window.max_wait(),
            wait_after_commit,
            "clients that missed the entry wait just as long"
        );
        wait_after_commit.as_millis()
    };
    assert_eq!([1, 64, 512].map(|clients| wait_ms(clients, 10_000)), [2, 10, 24]);
    assert_eq!([100, 1_000, 3_000].map(|latency_us| wait_ms(512, latency_us)), [2, 6, 18]);
}

#[test]
fn failed_trial_postpones_the_next() {
    let mut window = BatchWindow::default();
    let mut until_trial = || {
        let mut entries = 0;
        while window.target_size() == 0 {
            window.commit_entry(4, false, 4);
            entries += 1;
        }
        for _ in 0..TRIAL_ENTRIES {
            let target_size = window.target_size();
            assert!(target_size >= 8, "{target_size}");
            window.commit_entry(target_size, false, target_size / 2);
        }
        assert_eq!(window.target_size(), 0);
        entries
    };
    assert_eq!([until_trial(), until_trial(), until_trial()], [5, 5, 9]);
    (0..6).for_each(|_| {
        until_trial();
    });
    assert_eq!([until_trial(), until_trial()], [257, 257], "the backoff is capped");

    // Once clients are certainly in step, the next trial comes soon.
    window.commit_entry(64, false, 0);
    for _ in 0..4 {
        window.commit_entry(4, false, 4);
        assert_eq!(window.target_size(), 0);
    }
    window.commit_entry(4, false, 4);
    assert_eq!(window.target_size(), 8);
}

#[test]
fn coincidental_pairs_rarely_wait() {
    // Occasionally two commands arrive together; otherwise they arrive alone.
    let mut window = BatchWindow::default();
    let mut waits = 0;
    for entry in 0..10_000 {
        let commands = if entry % 20 == 0 { 2 } else { 1 };
        let has_waited = commands < window.target_size();
        waits += usize::from(has_waited);
        window.commit_entry(commands, has_waited, 0);
    }
    assert!((1..100).contains(&waits), "{waits} of 10,000 entries waited");
}

#[test]
fn waiting_survives_one_miss_and_stops_after_two() {
    let mut window = BatchWindow::default();
    let mut step = |commands: usize, has_waited| {
        window.commit_entry(commands, has_waited, 0);
        window.target_size()
    };
    (0..50).for_each(|_| {
        step(8, false);
    });
    assert_eq!(step(8, false), 8);
    assert_eq!(step(3, true), 3, "the others are late");
    assert_eq!(step(8, false), 8);
    assert_eq!(step(3, true), 3);
    assert_eq!(step(1, true), 0, "the clients are gone");
}

#[test]
fn entry_proposed_early_for_its_size_keeps_the_state() {
    let mut window = BatchWindow::default();
    for _ in 0..50 {
        window.commit_entry(100, false, 0);
    }
    assert_eq!(window.target_size(), 90);
    let state = window.state;
    window.commit_entry(60, false, 0);
    assert_eq!(window.state, state);
}

/// Returns how many of 10,000 entries waited, if the commands of an entry are `gap` apart, and none arrives while it is in flight.
fn waits_with_gap(gap: Duration) -> usize {
    let mut window = BatchWindow::default();
    (0..20).for_each(|_| window.commit_entry(4, false, 0));
    let has_waited = |_: &u32| {
        let commands = window.target_size().max(1);
        window.proposed_after(commands, gap * (commands as u32 - 1));
        window.committed(commands, COMMIT_LATENCY, 0, 0);
        commands > 1
    };
    (0..10_000).filter(has_waited).count()
}

#[test]
fn steady_stream_is_not_taken_for_clients_in_step() {
    assert_eq!(waits_with_gap(COMMIT_LATENCY / 10), 10_000);
    assert!(waits_with_gap(COMMIT_LATENCY * 11 / 10) < 5);
}
