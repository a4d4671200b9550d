//! Read workloads on one and two threads: gets, gets with a new snapshot each, scans of 100 keys, and full scans.
//!
//! Every engine is fully scanned first to warm its caches. One byte of each value is read, or all of it with
//! `--read-whole`, and every 64th value is verified.

use std::cell::Cell;
use std::sync::Barrier;
use std::thread::ScopedJoinHandle;
use std::time::Instant;

use super::round::{Database, OpenDatabase, Round, engine_error};
use super::workloads::Workload;
use crate::data::{Data, Rng};
use crate::engines::Tree;
use crate::error::BenchError;

pub const WORKLOADS: [Workload; 7] = [
    Workload::Get1t,
    Workload::Get2t,
    Workload::Snapget1t,
    Workload::Snapget2t,
    Workload::Scan100On1t,
    Workload::Scan100On2t,
    Workload::Fullscan,
];

/// The maximum number of gets per thread, enough for a stable result. It is also capped by the number of keys.
const MAX_GETS: usize = 1_000_000;
const SCAN_KEYS: usize = 100;
/// Each thread makes one scan per this many keys in the database.
const KEYS_PER_SCAN: usize = 25;
const MAX_SCANS: usize = 40_000;

/// One in this many gets and scanned pairs is verified in full.
const VERIFY_INTERVAL: usize = 64;

/// The first of the random sequences from which the threads choose their keys.
const READ_SEQUENCE: u64 = 100;

pub fn run(round: &mut Round<'_>, trees: &mut [OpenDatabase<dyn Tree>]) -> Result<(), BenchError> {
    let data = round.data;
    for open in trees.iter() {
        full_scan(open, data)?;
    }
    let gets = data.len().min(MAX_GETS);
    let scans = (data.len() / KEYS_PER_SCAN).min(MAX_SCANS);
    for workload in WORKLOADS.into_iter().filter(|workload| round.workloads.contains(workload)) {
        for turn in round.rotation(workload, trees.len()) {
            let open = &trees[turn];
            let (job, threads, count): (Job, u64, usize) = match workload {
                Workload::Get1t => (gets_with_shared_view, 1, gets),
                Workload::Get2t => (gets_with_shared_view, 2, gets),
                Workload::Snapget1t => (gets_with_new_snapshots, 1, gets),
                Workload::Snapget2t => (gets_with_new_snapshots, 2, gets),
                Workload::Scan100On1t => (scans_of_100, 1, scans),
                Workload::Scan100On2t => (scans_of_100, 2, scans),
                _ => {
                    let started = Instant::now();
                    full_scan(open, data)?;
                    let rate = data.len() as f64 / started.elapsed().as_secs_f64();
                    round.record(workload, open.database.kind, rate);
                    continue;
                }
            };
            let rate = run_on_threads(threads, count, |sequence| {
                job(open, data, &mut Rng::new(data.seed, READ_SEQUENCE + sequence), count)
            })?;
            round.record(workload, open.database.kind, rate);
        }
    }
    Ok(())
}

/// The work of one thread, repeated `count` times.
type Job = fn(&OpenDatabase<dyn Tree>, &Data, &mut Rng, usize) -> Result<(), BenchError>;

/// Runs `job` on `threads` threads that start together, and returns the operations per second. The threads time
/// themselves, because the joining thread may wake up late.
fn run_on_threads(
    threads: u64,
    count: usize,
    job: impl Fn(u64) -> Result<(), BenchError> + Sync,
) -> Result<f64, BenchError> {
    let start = Barrier::new(threads as usize);
    let spans = std::thread::scope(|scope| {
        let run = |sequence| {
            let (start, job) = (&start, &job);
            scope.spawn(move || {
                start.wait();
                let started = Instant::now();
                job(sequence).map(|()| (started, Instant::now()))
            })
        };
        let running: Vec<_> = (0..threads).map(run).collect();
        let join =
            |thread: ScopedJoinHandle<'_, _>| thread.join().expect("a reader thread panicked");
        running.into_iter().map(join).collect::<Result<Vec<_>, _>>()
    })?;
    let (first, last) =
        (spans.iter().map(|span| span.0).min(), spans.iter().map(|span| span.1).max());
    let elapsed = last.zip(first).map_or(0.0, |(last, first)| (last - first).as_secs_f64());
    Ok((threads * count as u64) as f64 / elapsed)
}

fn gets_with_shared_view(
    open: &OpenDatabase<dyn Tree>,
    data: &Data,
    rng: &mut Rng,
    count: usize,
) -> Result<(), BenchError> {
    let to_error = engine_error(open.database.kind, Workload::Get1t);
    let view = open.engine.view().map_err(&to_error)?;
    for turn in 0..count {
        let number = rng.below(data.len());
        let mut get_check = GetCheck::new(&open.database, data, number, turn);
        view.get(data.key(number), &mut |value| get_check.observe(value)).map_err(&to_error)?;
        get_check.finish()?;
    }
    Ok(())
}

fn gets_with_new_snapshots(
    open: &OpenDatabase<dyn Tree>,
    data: &Data,
    rng: &mut Rng,
    count: usize,
) -> Result<(), BenchError> {
    let to_error = engine_error(open.database.kind, Workload::Snapget1t);
    for turn in 0..count {
        let number = rng.below(data.len());
        let mut get_check = GetCheck::new(&open.database, data, number, turn);
        open.engine
            .get_fresh(data.key(number), &mut |value| get_check.observe(value))
            .map_err(&to_error)?;
        get_check.finish()?;
    }
    Ok(())
}

/// The result of a get. Its value is verified in full only for sampled gets.
struct GetCheck<'a> {
    database: &'a Database,
    data: &'a Data,
    number: usize,
    is_sampled: bool,
    outcome: Option<Result<(), BenchError>>,
}

impl<'a> GetCheck<'a> {
    fn new(database: &'a Database, data: &'a Data, number: usize, turn: usize) -> GetCheck<'a> {
        let is_sampled = turn.is_multiple_of(VERIFY_INTERVAL);
        GetCheck { database, data, number, is_sampled, outcome: None }
    }

    fn observe(&mut self, value: &[u8]) {
        self.data.read(value);
        self.outcome = Some(match self.is_sampled || value.len() != self.data.value_bytes() {
            true => self.check(Some(value)),
            false => Ok(()),
        });
    }

    fn finish(self) -> Result<(), BenchError> {
        match self.outcome {
            Some(outcome) => outcome,
            None => self.check(None),
        }
    }

    fn check(&self, value: Option<&[u8]>) -> Result<(), BenchError> {
        let Database { kind, model, .. } = self.database;
        model.check(self.data, self.number, value, (*kind, "a get"))
    }
}

fn scans_of_100(
    open: &OpenDatabase<dyn Tree>,
    data: &Data,
    rng: &mut Rng,
    count: usize,
) -> Result<(), BenchError> {
    let to_error = engine_error(open.database.kind, Workload::Scan100On1t);
    let view = open.engine.view().map_err(&to_error)?;
    for turn in 0..count {
        let number = rng.below(data.len());
        let (mut order, mut first) = (OrderCheck::new(open), None);
        view.scan(data.key(number), SCAN_KEYS, &mut |key, value| {
            order.observe(key);
            data.read(value);
            if first.is_none() && turn.is_multiple_of(VERIFY_INTERVAL) {
                first = Some((key == data.key(number), value.to_vec()));
            }
        })
        .map_err(&to_error)?;
        if let Some((is_found, value)) = first {
            let Database { kind, model, .. } = &open.database;
            model.check(data, number, is_found.then_some(&value[..]), (*kind, "a scan"))?;
        }
        order.finish()?;
    }
    Ok(())
}

/// Scans all keys, and checks their number and a sample of their order.
fn full_scan(open: &OpenDatabase<dyn Tree>, data: &Data) -> Result<(), BenchError> {
    let to_error = engine_error(open.database.kind, Workload::Fullscan);
    let view = open.engine.view().map_err(&to_error)?;
    let (count, mut order) = (Cell::new(0), OrderCheck::new(open));
    let mut visit = |key: &[u8], value: &[u8]| {
        count.set(count.get() + 1);
        // Comparing every key would cost more than the scan.
        if count.get() % VERIFY_INTERVAL == 0 {
            order.observe(key);
        }
        data.read(value);
    };
    view.scan(&[], usize::MAX, &mut visit).map_err(&to_error)?;
    order.finish()?;
    if count.get() != data.len() {
        let reason = "the full scan returned the wrong number of keys";
        let engine = open.database.kind;
        return Err(BenchError::WrongData {
            engine,
            workload: "fullscan",
            key: Vec::new(),
            reason,
        });
    }
    Ok(())
}

/// A check that the keys of a scan are in ascending order.
struct OrderCheck<'a> {
    open: &'a OpenDatabase<dyn Tree>,
    last: Vec<u8>,
    /// The first key that was not greater than its predecessor.
    out_of_order: Option<Vec<u8>>,
}

impl<'a> OrderCheck<'a> {
    fn new(open: &'a OpenDatabase<dyn Tree>) -> OrderCheck<'a> {
        OrderCheck { open, last: Vec::with_capacity(128), out_of_order: None }
    }

    fn observe(&mut self, key: &[u8]) {
        if key <= &self.last[..] {
            self.out_of_order.get_or_insert_with(|| key.to_vec());
        }
        self.last.clear();
        self.last.extend_from_slice(key);
    }

    fn finish(self) -> Result<(), BenchError> {
        let Some(key) = self.out_of_order else { return Ok(()) };
        let (engine, reason) =
            (self.open.database.kind, "the key is not greater than the previous one");
        Err(BenchError::WrongData { engine, workload: "a scan", key, reason })
    }
}
