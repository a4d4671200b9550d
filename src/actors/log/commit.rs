//! The log actor's uses of the commit file: saving the commit index, and probing the disk.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use tokio::time::Instant;

use super::LogActor;
use crate::actors::messages::internal::{ProbeDisk, SaveCommitted};
use crate::actors::space::SpaceState;
use crate::storage::error::is_full;

/// The shortest time between two writes of the commit index.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);

/// An fsync that completed this recently answers a probe, so probes cost a busy log nothing.
const RECENT_SYNC: Duration = Duration::from_millis(50);

/// The window of the moving average of fsync durations.
const AVERAGED_SYNCS: u32 = 8;

/// The fsyncs of the log's disk.
#[derive(Default)]
pub(super) struct Syncs {
    last_at: Option<Instant>,
    average: Duration,
}

impl Syncs {
    pub fn record(&mut self, started: Instant, ended: Instant) {
        self.last_at = Some(ended);
        self.average = (self.average * (AVERAGED_SYNCS - 1) + (ended - started)) / AVERAGED_SYNCS;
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

    fn handle(&mut self, _probe: ProbeDisk, _: &mut Self::Context) -> Self::Result {
        if self.space.state() == SpaceState::Exhausted {
            return Err(io::Error::other("its disk is full, and the reserve is exhausted"));
        }
        if self.syncs.last_at.is_none_or(|at| at.elapsed() > RECENT_SYNC) {
            let started = Instant::now();
            match self.writer.sync_committed() {
                // The log has preallocated space, which this file may lack.
                Err(error) if is_full(&error) => {}
                result => result?,
            }
            self.syncs.record(started, Instant::now());
        }
        Ok(self.syncs.average)
    }
}
