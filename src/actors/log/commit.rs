//! The log actor's uses of the commit file: saving the commit index, and probing the disk.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use tokio::time::Instant;

use super::LogActor;
use crate::actors::messages::internal::{ProbeDisk, SaveCommitted};
use crate::actors::space::SpaceState;
use crate::storage::error::is_full;
use crate::storage::log::{LogError, LogWriter};

/// The shortest time between two writes of the commit index.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);

/// An fsync that completed this recently answers a probe, so probes cost a busy log nothing.
const RECENT_SYNC: Duration = Duration::from_millis(50);

/// The window of the moving average of fsync durations.
const AVERAGED_SYNCS: u32 = 8;

/// A longer fsync was a stall, and must not dominate the average once that has ended.
const MAX_SAMPLE: Duration = Duration::from_millis(1_500);

impl LogActor {
    /// Records an fsync that has just completed.
    pub(super) fn note_sync(&mut self, started: Instant) {
        let now = Instant::now();
        self.synced_at = Some(now);
        self.fsyncs.send_modify(|average| {
            *average = (*average * (AVERAGED_SYNCS - 1) + (now - started).min(MAX_SAMPLE))
                / AVERAGED_SYNCS;
        });
    }

    /// Runs a step of maintenance and records its fsync. Only a slow step is sure to have had one.
    pub(super) fn with_sync<T>(
        &mut self,
        step: fn(&mut LogWriter) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let started = Instant::now();
        let result = step(&mut self.writer)?;
        if started.elapsed() > RECENT_SYNC {
            self.note_sync(started);
        }
        Ok(result)
    }
}

impl Handler<SaveCommitted> for LogActor {
    type Result = ();

    fn handle(&mut self, _: SaveCommitted, ctx: &mut Self::Context) {
        ctx.run_later(SAVE_INTERVAL.saturating_sub(self.commit_saved_at.elapsed()), |actor, _| {
            actor.commit_saved_at = Instant::now();
            if let Err(error) = actor.writer.save_committed() {
                log::warn!("failed to save the commit index: {error}");
            }
        });
    }
}

impl Handler<ProbeDisk> for LogActor {
    type Result = io::Result<Duration>;

    fn handle(&mut self, probe: ProbeDisk, _: &mut Self::Context) -> Self::Result {
        if self.space.state() == SpaceState::Exhausted {
            return Err(io::Error::other("its disk is full, and the reserve is exhausted"));
        }
        if self.synced_at.is_none_or(|at| at.elapsed() > RECENT_SYNC) {
            let started = self.synced_at.map_or(probe.sent_at, |at| at.max(probe.sent_at));
            match self.writer.sync_committed() {
                // The log has preallocated space, which this file may lack.
                Err(error) if is_full(&error) => {}
                result => result?,
            }
            self.note_sync(started);
        }
        Ok(*self.fsyncs.borrow())
    }
}
