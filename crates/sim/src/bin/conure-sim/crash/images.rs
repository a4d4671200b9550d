//! Disk images after a power failure, and the checks that they must pass.
//!
//! A workload runs once on a recording disk ([`super::trace`]). Its I/O calls are then replayed one by one. Before each
//! call and after the last, the disk is copied, and the copies are crashed in different ways ([`Cut`]) and opened. The
//! recovered state must be internally consistent, and must be one of the states that a crash may leave at that point
//! ([`Promise`]). The component under test then writes once more, and in half of the images a further power cut is
//! scheduled for that write. Afterwards the component must hold the new state, or the recovered one if the write
//! failed.
//!
//! An image is fully determined by its [`ImageSeed`].

use std::fmt;
use std::sync::Arc;

use conure_storage::storage::disk::{Disk, MemDisk, PowerCut};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::trace::{Promise, Recorder, Replay, Trace};

/// An error from the component under test. It is only printed, never matched.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A component under crash test.
pub trait Subject {
    type State: PartialEq;

    /// Runs a workload on an empty disk, and records in `history` which states a crash may leave at each point.
    fn run_workload(
        disk: Arc<dyn Disk>,
        rng: &mut StdRng,
        history: &mut History<Self::State>,
    ) -> Result<(), Failure>;

    /// Opens the disk as a restart does, checks all invariants and returns the recovered state.
    fn recover(disk: &MemDisk) -> Result<Self::State, Failure>;

    /// Opens a disk that holds `recovered` and performs one more durable write. Returns the expected state after the
    /// write, and the result of the write.
    fn write_after_recovery(
        disk: &MemDisk,
        recovered: &Self::State,
    ) -> (Self::State, Result<(), Failure>);
}

/// All states that a workload tried to make durable, oldest first.
pub struct History<S> {
    states: Vec<S>,
    promise: Promise,
    recorder: Recorder,
}

impl<S> History<S> {
    fn new(empty: S, recorder: Recorder) -> History<S> {
        History { states: vec![empty], promise: Promise::default(), recorder }
    }

    pub fn current(&self) -> &S {
        self.states.last().expect("the history starts with the empty state")
    }

    /// Adds a state that a crash may leave from now on.
    pub fn begin_state(&mut self, state: S) {
        self.states.push(state);
        self.promise.newest = self.states.len() - 1;
        self.recorder.set_promise(self.promise);
    }

    /// Marks the newest state as acknowledged: a crash must not leave an older one.
    pub fn mark_durable(&mut self) {
        self.promise.durable = self.states.len() - 1;
        self.recorder.set_promise(self.promise);
    }
}

/// Ways to cut the power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    /// All unsynced writes are lost.
    KeepNone,
    /// All unsynced writes survive.
    KeepAll,
    /// Only the process dies: unsynced writes remain visible, but are not durable.
    ProcessKill,
    /// Writes are dropped, torn and reordered.
    Random,
    /// Like `Random`, followed by one or two more power cuts during recovery.
    RandomDuringRecovery,
}

impl Cut {
    /// The power cuts tried between two consecutive disk calls, if there are unsynced writes at that point.
    const ALL: [Cut; 8] = [
        Cut::KeepNone,
        Cut::KeepAll,
        Cut::ProcessKill,
        Cut::Random,
        Cut::Random,
        Cut::RandomDuringRecovery,
        Cut::RandomDuringRecovery,
        Cut::RandomDuringRecovery,
    ];

    /// Returns whether this cut is worth trying. On a fully synced disk, all cuts leave the same image.
    fn is_distinct(self, is_synced: bool) -> bool {
        !is_synced || matches!(self, Cut::KeepNone | Cut::RandomDuringRecovery)
    }
}

/// The identifier of a workload and one of its images, packed into one number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageSeed {
    pub workload: u64,
    /// The number of disk calls completed before the power cut.
    boundary: u32,
    /// The index into [`Cut::ALL`].
    cut: u8,
}

impl ImageSeed {
    const CUT_BITS: u32 = 4;
    const BOUNDARY_BITS: u32 = 20;

    pub fn new(number: u64) -> ImageSeed {
        let boundary = (number >> Self::CUT_BITS) & ((1 << Self::BOUNDARY_BITS) - 1);
        ImageSeed {
            workload: number >> (Self::CUT_BITS + Self::BOUNDARY_BITS),
            boundary: boundary as u32,
            cut: (number & ((1 << Self::CUT_BITS) - 1)) as u8,
        }
    }

    pub fn number(self) -> u64 {
        (self.workload << Self::BOUNDARY_BITS | u64::from(self.boundary)) << Self::CUT_BITS
            | u64::from(self.cut)
    }
}

impl fmt::Display for ImageSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.number())
    }
}

/// An image that failed its checks.
#[derive(Debug)]
pub struct BadImage {
    pub seed: ImageSeed,
    pub problem: String,
}

/// A recorded workload from which crash images are generated.
pub struct Workload<S: Subject> {
    number: u64,
    states: Vec<S::State>,
    trace: Trace,
}

/// An observer that selects images and receives their results.
pub trait ImageObserver {
    /// Returns whether to generate this image.
    fn wants(&mut self, seed: ImageSeed) -> bool;
    /// Receives the result of an image. `describe` lists the last disk calls before the power cut.
    fn on_result(
        &mut self,
        seed: ImageSeed,
        describe: &dyn Fn() -> String,
        result: Result<(), BadImage>,
    );
}

impl<S: Subject> Workload<S>
where
    S::State: Default,
{
    /// Runs and records the workload with this number.
    pub fn record(number: u64) -> Result<Workload<S>, Failure> {
        let recorder = Recorder::new();
        let mut history = History::new(S::State::default(), recorder.clone());
        let mut rng = StdRng::seed_from_u64(number);
        S::run_workload(Arc::new(recorder.clone()), &mut rng, &mut history)?;
        let History { states, .. } = history;
        Ok(Workload { number, states, trace: recorder.finish() })
    }

    /// Returns the disk as the workload left it, and the state that it holds.
    pub fn final_state(&self) -> Result<(MemDisk, &S::State), Failure> {
        let mut replay = Replay::new();
        self.trace.calls.iter().try_for_each(|(_, call)| replay.apply(call))?;
        let last = self.states.last().expect("the history starts with the empty state");
        Ok((replay.fork().crash(PowerCut::KeepNone), last))
    }

    /// Generates and checks every image that `observer` selects.
    pub fn check_images(&self, observer: &mut dyn ImageObserver) -> Result<(), Failure> {
        let mut replay = Replay::new();
        for boundary in 0..=self.trace.calls.len() {
            let next = self.trace.calls.get(boundary);
            let promise = next.map_or(self.trace.end, |(promise, _)| *promise);
            for (number, cut) in (0..).zip(Cut::ALL) {
                let seed =
                    ImageSeed { workload: self.number, boundary: boundary as u32, cut: number };
                if cut.is_distinct(replay.is_synced()) && observer.wants(seed) {
                    let image = Image { replay: &replay, states: &self.states, promise, cut };
                    let describe = || self.describe_cut(boundary, cut, promise);
                    let result = image.check::<S>(&mut StdRng::seed_from_u64(seed.number()));
                    observer.on_result(
                        seed,
                        &describe,
                        result.map_err(|problem| BadImage { seed, problem }),
                    );
                }
            }
            if let Some((_, call)) = next {
                replay.apply(call)?;
            }
        }
        Ok(())
    }

    /// Removes the file syncs from the trace. This simulates a broken store, to test the harness itself.
    #[cfg(test)]
    pub fn remove_syncs(&mut self) {
        use super::trace::Call;
        self.trace.calls.retain(|(_, call)| !matches!(call, Call::Sync { .. }));
    }

    fn describe_cut(&self, boundary: usize, cut: Cut, promise: Promise) -> String {
        let calls: Vec<String> = (boundary.saturating_sub(12)..boundary)
            .map(|number| format!("  {number}: {}", summarize_call(&self.trace.calls[number].1)))
            .collect();
        let Promise { durable, newest } = promise;
        format!(
            "{}\n  power cut: {cut:?}; allowed: states {durable} to {newest} of {}",
            calls.join("\n"),
            self.states.len()
        )
    }
}

fn summarize_call(call: &super::trace::Call) -> String {
    match call {
        super::trace::Call::Write { file, offset, data } => {
            format!("Write {{ file: {file}, offset: {offset}, {} bytes }}", data.len())
        }
        other => format!("{other:?}"),
    }
}

/// One disk that is about to be crashed.
struct Image<'a, State> {
    replay: &'a Replay,
    states: &'a [State],
    promise: Promise,
    cut: Cut,
}

/// A power cut during or after recovery happens after a random number of disk calls, below one of these two bounds.
/// `FEW_CALLS` aims at the first calls of recovery, which are the only ones that write.
const FEW_CALLS: u64 = 24;
const MANY_CALLS: u64 = 160;

impl<State: PartialEq> Image<'_, State> {
    fn check<S: Subject<State = State>>(&self, rng: &mut StdRng) -> Result<(), String> {
        let disk = self.replay.fork();
        let mut disk = match self.cut {
            Cut::ProcessKill => disk,
            Cut::KeepNone => disk.crash(PowerCut::KeepNone),
            Cut::KeepAll => disk.crash(PowerCut::KeepAll),
            Cut::Random | Cut::RandomDuringRecovery => disk.crash(PowerCut::ByChance(rng)),
        };
        let mut earlier = None;
        if self.cut == Cut::RandomDuringRecovery {
            for _ in 0..rng.random_range(1..=2) {
                schedule_power_cut(&disk, rng);
                match S::recover(&disk) {
                    Ok(state) => self.check_allowed(&mut earlier, state)?,
                    Err(error) if has_power(&disk) => {
                        return Err(open_error("during repeated power cuts", &error));
                    }
                    Err(_) => {}
                }
                disk = disk.crash(PowerCut::ByChance(rng));
            }
        }
        let recovered =
            S::recover(&disk).map_err(|error| open_error("after the power cut", &error))?;
        self.check_allowed(&mut earlier, recovered)?;
        let recovered = earlier.expect("the recovered state was just recorded");

        let cuts_power = rng.random();
        if cuts_power {
            schedule_power_cut(&disk, rng);
        }
        let (expected, write_result) = S::write_after_recovery(&disk, &recovered);
        match write_result {
            Err(error) if !cuts_power || has_power(&disk) => {
                return Err(open_error("for a write after recovery", &error));
            }
            Ok(()) | Err(_) => {}
        }
        let is_acknowledged = write_result.is_ok();
        let disk = match is_acknowledged {
            true => disk.crash(PowerCut::KeepNone),
            false => disk.crash(PowerCut::ByChance(rng)),
        };
        let last = S::recover(&disk)
            .map_err(|error| open_error("after the write that followed recovery", &error))?;
        match last == expected || !is_acknowledged && last == recovered {
            true => Ok(()),
            false if last == recovered => Err("the write made after recovery was lost".into()),
            false => Err("the state matches neither the one before the post-recovery write nor the one after it".into()),
        }
    }

    /// Checks that `recovered` is a state that this crash may leave, and that it equals the result of any earlier
    /// recovery.
    fn check_allowed(&self, earlier: &mut Option<State>, recovered: State) -> Result<(), String> {
        let Promise { durable, newest } = self.promise;
        if earlier.as_ref().is_some_and(|earlier| *earlier != recovered) {
            return Err("the recovered state differs from that of an earlier recovery".to_owned());
        }
        if !self.states[durable..=newest].contains(&recovered) {
            return Err(match self.states.iter().position(|state| *state == recovered) {
                Some(number) => {
                    format!(
                        "recovered state {number}, but only states {durable} to {newest} are allowed"
                    )
                }
                None => "recovered a state that the workload never wrote".to_owned(),
            });
        }
        *earlier = Some(recovered);
        Ok(())
    }
}

fn schedule_power_cut(disk: &MemDisk, rng: &mut StdRng) {
    let max = if rng.random() { FEW_CALLS } else { MANY_CALLS };
    disk.cut_power_after(rng.random_range(0..max));
}

fn has_power(disk: &MemDisk) -> bool {
    disk.list().is_ok()
}

fn open_error(when: &str, error: &Failure) -> String {
    format!("failed to open the image {when}: {error}")
}
