//! A model of the log: a vector of entries, with a copy of the state after every record.
//!
//! The state after a crash must equal the state after some record at or beyond the durable one. This single property
//! implies the others: durable entries, votes and purges survive, only a suffix is lost, nothing is reordered, and no
//! gap appears.

use std::cell::Cell;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::knobs;
use crate::storage::disk::PowerCut;
use crate::storage::log::{LogState, Lsn};

thread_local! {
    static IS_LAZY: Cell<bool> = const { Cell::new(false) };
}

fn open_for_model(disk: &MemDisk) -> Result<(Log, LogWriter, Recovery), LogError> {
    if IS_LAZY.get() { Log::open_lazily(Arc::new(disk.clone()), options()) } else { open(disk) }
}

/// The observable state of a log.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ModelState {
    state: LogState,
    entries: Vec<LogEntry>,
}

impl ModelState {
    pub(crate) fn from_log(log: &Log) -> ModelState {
        ModelState::read(log).expect("all entries can be read")
    }

    fn read(log: &Log) -> Result<ModelState, LogError> {
        Ok(ModelState { state: log.state(), entries: log.read(0..u64::MAX, u64::MAX)? })
    }

    fn truncate_after(&mut self, last: Option<LogId>) {
        self.entries.retain(|entry| last.is_some_and(|last| entry.id.index <= last.index));
        self.state.last = last;
    }
}

/// A log and its model, updated together.
pub(crate) struct Driver {
    pub log: Log,
    pub writer: LogWriter,
    pub history: StateHistory,
}

/// The states a log went through since it was opened.
pub(crate) struct StateHistory {
    /// The state after each record, oldest first.
    states: Vec<(Lsn, ModelState)>,
    pub durable: Lsn,
}

impl StateHistory {
    pub(crate) fn new() -> StateHistory {
        StateHistory { states: vec![(Lsn(0), ModelState::default())], durable: Lsn(0) }
    }

    fn current(&self) -> &ModelState {
        &self.states.last().expect("the history is never empty").1
    }

    fn push(&mut self, lsn: Lsn, change: impl FnOnce(&mut ModelState)) {
        let mut model = self.current().clone();
        change(&mut model);
        self.states.push((lsn, model));
    }

    /// Checks a log that was opened after a crash.
    pub(crate) fn check_recovered(&self, log: &Log, context: &str) {
        let recovered = ModelState::from_log(log);
        // Start at the last state at or before the durable LSN, which holds until the next record.
        let first = self.states.partition_point(|(lsn, _)| *lsn <= self.durable) - 1;
        let allowed = self.states[first..].iter().any(|(_, state)| *state == recovered);
        assert!(allowed, "{context}: durable was {:?}, found {:#?}", self.durable, recovered.state);
    }
}

impl Driver {
    pub(crate) fn open(
        disk: &MemDisk,
        history: StateHistory,
    ) -> Result<Driver, (StateHistory, LogError)> {
        let opened = open_for_model(disk)
            .and_then(|(log, writer, _)| Ok((ModelState::read(&log)?, log, writer)));
        match opened {
            Ok((recovered, log, writer)) => {
                let durable = log.durable();
                let history = StateHistory { durable, states: vec![(durable, recovered)] };
                Ok(Driver { log, writer, history })
            }
            Err(error) => Err((history, error)),
        }
    }

    pub(crate) fn append(
        &mut self,
        term: u64,
        count: u64,
        payload_bytes: usize,
    ) -> Result<(), LogError> {
        let next = self.history.current().state.next_index().unwrap_or(1);
        let new: Vec<_> =
            (next..next + count).map(|index| sized_entry(term, index, payload_bytes)).collect();
        let last = self.log.append(new.clone())?;
        for (entry, back) in new.into_iter().zip((0..count).rev()) {
            self.history.push(Lsn(last.0 - back), |model| {
                model.state.last = Some(entry.id);
                model.entries.push(entry);
            });
        }
        Ok(())
    }

    pub(crate) fn save_vote(&mut self, number: u64) -> Result<(), LogError> {
        let lsn = self.log.save_vote(vote(number))?;
        self.history.push(lsn, |model| model.state.vote = Some(vote(number)));
        Ok(())
    }

    /// Truncates the log to its first `keep` entries.
    pub(crate) fn truncate(&mut self, keep: usize) -> Result<(), LogError> {
        let current = self.history.current();
        let last = match keep.checked_sub(1) {
            Some(at) => current.entries.get(at).map(|entry| entry.id).or(current.state.last),
            None => current.state.purged,
        };
        let lsn = self.log.truncate_after(last.map(|last| last.index))?;
        self.history.push(lsn, |model| model.truncate_after(last));
        Ok(())
    }

    pub(crate) fn purge(&mut self, upto: LogId) -> Result<(), LogError> {
        let lsn = self.log.purge(upto)?;
        self.history.push(lsn, |model| {
            if model.state.purged.is_some_and(|purged| purged.index >= upto.index) {
                return;
            }
            model.entries.retain(|entry| entry.id.index > upto.index);
            model.state.purged = Some(upto);
            model.state.last = model.state.last.max(Some(upto));
        });
        Ok(())
    }

    /// Purges the first `count` entries.
    pub(crate) fn purge_entries(&mut self, count: usize) -> Result<(), LogError> {
        let entries = &self.history.current().entries;
        let upto = count.checked_sub(1).and_then(|at| entries.get(at)).map(|entry| entry.id);
        upto.map_or(Ok(()), |upto| self.purge(upto))
    }

    pub(crate) fn flush(&mut self) -> Result<(), LogError> {
        let result = self.writer.flush();
        self.history.durable = self.log.durable();
        result.map(|_| ())
    }

    pub(crate) fn maintain(&mut self) -> Result<(), LogError> {
        let result = self.writer.maintain();
        self.history.durable = self.log.durable();
        result.map(|_| ())
    }

    pub(crate) fn check(&self, context: &str) {
        assert_eq!(ModelState::from_log(&self.log), *self.history.current(), "{context}");
    }

    /// Runs a fixed workload that rolls and recycles segments, truncates, votes and purges.
    pub(crate) fn run_workload(&mut self) -> Result<(), LogError> {
        for term in 1..=6 {
            self.save_vote(term)?;
            self.append(term, 5, 300)?;
            self.flush()?;
            self.append(term, 4, 700)?;
            self.save_vote(term * 10)?;
            let entries = self.history.current().entries.len();
            self.truncate(entries - 3)?;
            self.append(term + 1, 3, if term % 2 == 0 { 10_000 } else { 500 })?;
            self.flush()?;
            self.writer.prepare_spare()?;
            self.purge_entries(entries / 2)?;
            if term % 3 == 0 {
                self.maintain()?;
            }
            self.flush()?;
        }
        self.truncate(2)?;
        self.append(9, 6, 900)?;
        self.flush()?;
        self.purge(id(11, 100))?;
        self.append(11, 6, 900)?;
        self.save_vote(99)?;
        self.flush()
    }

    fn random_step(&mut self, rng: &mut StdRng, term: &mut u64) -> Result<(), LogError> {
        let entries = self.history.current().entries.len();
        match rng.random_range(0..20) {
            0..8 => {
                *term += u64::from(rng.random_ratio(1, 8));
                let largest = match rng.random_range(0..16) {
                    0 => 12_000,
                    1..4 => 2_500,
                    _ => 200,
                };
                self.append(*term, rng.random_range(0..6), rng.random_range(0..largest))
            }
            8..10 => self.save_vote(rng.random()),
            10..12 => {
                // Log matching forbids another entry with the same id.
                *term += u64::from(IS_LAZY.get());
                self.truncate(rng.random_range(entries / 2..=entries))
            }
            12..14 => self.purge_entries(rng.random_range(0..=entries)),
            14 if rng.random_ratio(1, 10) => {
                let last = self.history.current().state.last.map_or(0, |last| last.index);
                *term += 1;
                self.purge(id(*term, last + rng.random_range(1..50)))
            }
            14..18 => self.flush(),
            18 => self.writer.prepare_spare(),
            _ => self.maintain(),
        }
    }
}

/// Opens a log after a crash, with further power cuts while it recovers.
fn recover(disk: &mut MemDisk, history: StateHistory, rng: &mut StdRng, context: &str) -> Driver {
    let mut history = history;
    loop {
        if rng.random_ratio(1, 3) {
            disk.cut_power_after(rng.random_range(0..20));
        }
        match Driver::open(disk, history) {
            Ok(driver) => {
                disk.cut_power_after(u64::MAX);
                return driver;
            }
            Err((unchanged, error)) => {
                assert!(io_kind(&error) == Some(io::ErrorKind::NotConnected), "{context}: {error}");
                history = unchanged;
                *disk = disk.crash(PowerCut::ByChance(rng));
            }
        }
    }
}

/// Prints the seed if the test panics.
struct PrintSeedOnPanic(u64);

impl Drop for PrintSeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("reproduce with CONURE_LOG_SEEDS={}..{}", self.0, self.0 + 1);
        }
    }
}

fn run_seed(seed: u64) {
    let _guard = PrintSeedOnPanic(seed);
    let context = format!("seed {seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let mut disk = MemDisk::new();
    let mut driver = recover(&mut disk, StateHistory::new(), &mut rng, &context);
    let mut term = 1;
    for _ in 0..12 {
        disk.cut_power_after(rng.random_range(0..60));
        for _ in 0..60 {
            if driver.random_step(&mut rng, &mut term).is_err() {
                break;
            }
        }
        let Driver { history, .. } = driver;
        disk = match rng.random_range(0..6) {
            0 => disk.crash(PowerCut::KeepNone),
            1 => disk.crash(PowerCut::KeepAll),
            _ => disk.crash(PowerCut::ByChance(&mut rng)),
        };
        let copy = MemDisk::from_contents(disk.contents());
        history.check_recovered(&reopen(&copy).0, &context);
        let before_crash =
            StateHistory { states: history.states.clone(), durable: history.durable };
        driver = recover(&mut disk, history, &mut rng, &context);
        before_crash.check_recovered(&driver.log, &context);
        driver.check(&context);
    }
}

/// Set `CONURE_LOG_SEEDS=1000..2000` to run other seeds.
#[test]
fn durable_records_survive_random_operations_and_crashes() {
    let seeds = std::env::var("CONURE_LOG_SEEDS").unwrap_or_else(|_| "0..150".to_owned());
    let (start, end) =
        seeds.split_once("..").expect("CONURE_LOG_SEEDS must be a range such as 0..150");
    let (start, end): (u64, u64) = (start.parse().unwrap(), end.parse().unwrap());
    (start..end).for_each(run_seed);
}

#[test]
fn closed_segments_keep_their_entries_through_random_operations_and_crashes() {
    knobs::change(|knobs| knobs.open_log_segments = Some(1));
    for is_lazy in [false, true] {
        IS_LAZY.set(is_lazy);
        (0..150).for_each(run_seed);
    }
    let probes = knobs::probes();
    assert!(
        probes["closed_log_segment_read"] > 500 && probes["log_segment_skipped"] > 50,
        "{probes:?}"
    );
}
