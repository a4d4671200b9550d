//! The lease clock: the log clock minus the time during which the cluster could not accept keep-alives.
//!
//! Lease deadlines are stored as times of this clock. After an outage, a single write
//! of the offset between the two clocks therefore postpones all leases, however many there are. The offset depends on
//! the log alone:
//!
//! * the time between the last command of one leader and the first command of the next is not counted;
//! * within a term, at most [`MAX_STEP_MS`] is counted between two commands. While leases exist, an idle leader
//!   proposes `Operation::Tick` more often than that, so a longer gap means that it had lost its quorum or was
//!   suspended;
//! * a leader that regains its quorum takes back the time of the commands that it proposed during the outage, with
//!   `Operation::RewindLeaseClock`.
//!
//! The lease clock never runs faster than the log clock, so a lease never expires before its TTL has elapsed. Deadlines
//! are converted to the log clock before they leave the state machine.

use bytes::Bytes;

use super::batch::Batch;
use super::layout::{BadBytes, KvMetadata};
use super::view::KvSnapshot;
use super::{LEASES, SYSTEM, bad_value};
use crate::storage::error::StorageError;
use crate::types::{LEASE_TICK_MS, Lease, Outcome};

/// The key in the system tree. If it is absent, the two clocks are equal.
const LEASE_CLOCK: &[u8] = b"lease-clock";

/// The most time that is counted between two commands. It leaves room for a late tick.
const MAX_STEP_MS: u64 = 2 * LEASE_TICK_MS;

/// The state of the lease clock relative to the log clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaseClock {
    /// The lag of the lease clock behind the log clock.
    paused_ms: u64,
    /// Whether the log clock has not advanced since the last election.
    is_stopped: bool,
}

impl LeaseClock {
    /// Converts a time of the lease clock to the log clock.
    pub(super) fn to_log_ms(self, lease_ms: u64) -> u64 {
        lease_ms.saturating_add(self.paused_ms)
    }

    /// Converts a time of the log clock to the lease clock.
    pub(super) fn to_lease_ms(self, log_ms: u64) -> u64 {
        log_ms.saturating_sub(self.paused_ms)
    }

    /// Converts the deadline of a stored lease to the log clock.
    pub(super) fn with_log_clock_deadline(self, lease: Lease) -> Lease {
        Lease { expires_at_ms: self.to_log_ms(lease.expires_at_ms), ..lease }
    }

    /// Returns a clock that is `delay_ms` behind this one.
    pub(super) fn delayed(self, delay_ms: u64) -> LeaseClock {
        LeaseClock { paused_ms: self.paused_ms.saturating_add(delay_ms), ..self }
    }

    /// Returns the state after the log clock has advanced by `step_ms` in one step.
    fn advanced(self, step_ms: u64) -> LeaseClock {
        let counted_ms = if self.is_stopped { 0 } else { step_ms.min(MAX_STEP_MS) };
        let paused_ms = self.paused_ms.saturating_add(step_ms - counted_ms);
        LeaseClock { paused_ms, is_stopped: false }
    }

    fn encode(self) -> Vec<u8> {
        [&self.paused_ms.to_le_bytes()[..], &[u8::from(self.is_stopped)]].concat()
    }

    fn decode(stored: Option<Bytes>) -> Result<LeaseClock, StorageError> {
        let Some(stored) = stored else { return Ok(LeaseClock::default()) };
        match stored.split_first_chunk() {
            Some((paused, &[flag @ (0 | 1)])) => {
                Ok(LeaseClock { paused_ms: u64::from_le_bytes(*paused), is_stopped: flag == 1 })
            }
            _ => Err(bad_value(BadBytes("the lease clock cannot be decoded"))),
        }
    }
}

impl KvMetadata {
    /// Returns whether leases are timed by the lease clock.
    pub(super) fn has_lease_clock(&self) -> bool {
        self.rules().has_lease_clock
    }
}

impl KvSnapshot {
    /// Returns this state with the lease clock advanced to log time `now_ms`, as a command at that time would advance
    /// it.
    ///
    /// Without this, a read between an outage and the first command after it would count the outage against every
    /// lease.
    pub fn observed_at(self, now_ms: u64) -> KvSnapshot {
        KvSnapshot { observed_at_ms: now_ms, ..self }
    }

    /// Returns the time of the lease clock.
    pub fn lease_clock_ms(&self) -> Result<u64, StorageError> {
        Ok(self.lease_clock()?.to_lease_ms(self.observed_at_ms.max(self.metadata.clock_ms)))
    }

    pub(super) fn lease_clock(&self) -> Result<LeaseClock, StorageError> {
        if !self.metadata.has_lease_clock() {
            return Ok(LeaseClock::default());
        }
        let stored = LeaseClock::decode(self.snapshot.get(SYSTEM, LEASE_CLOCK)?)?;
        Ok(stored.advanced(self.observed_at_ms.saturating_sub(self.metadata.clock_ms)))
    }
}

impl Batch<'_> {
    pub(super) fn lease_clock(&self) -> Result<LeaseClock, StorageError> {
        LeaseClock::decode(self.txn.get(SYSTEM, LEASE_CLOCK)?)
    }

    /// Advances the log clock to the time of a command, and the lease clock with it.
    pub(super) fn advance_clocks(&mut self, time_ms: u64) -> Result<(), StorageError> {
        let step_ms = time_ms.saturating_sub(self.metadata.clock_ms);
        if step_ms == 0 {
            return Ok(());
        }
        self.metadata.clock_ms = time_ms;
        self.update_lease_clock(|clock| clock.advanced(step_ms))
    }

    /// Stops the lease clock at the first entry of a term, until a command of the new leader carries a time.
    pub(super) fn stop_lease_clock(&mut self) -> Result<(), StorageError> {
        self.update_lease_clock(|clock| LeaseClock { is_stopped: true, ..clock })
    }

    /// Sets the lease clock back to `lease_ms`, unless it is earlier.
    pub(super) fn rewind_lease_clock(&mut self, lease_ms: u64) -> Result<Outcome, StorageError> {
        let now_ms = self.metadata.clock_ms;
        let rewind =
            |clock: LeaseClock| clock.delayed(clock.to_lease_ms(now_ms).saturating_sub(lease_ms));
        self.update_lease_clock(rewind)?;
        if self.metadata.rules().caps_rewound_leases {
            self.cap_leases_at_ttl()?;
        }
        Ok(Outcome::None)
    }

    fn update_lease_clock(
        &mut self,
        update: impl FnOnce(LeaseClock) -> LeaseClock,
    ) -> Result<(), StorageError> {
        // Without leases the offset has no effect, and no ticks are proposed.
        if !self.metadata.has_lease_clock() || self.txn.len(LEASES)? == 0 {
            return Ok(());
        }
        let before = self.lease_clock()?;
        let after = update(before);
        if after != before {
            self.txn.put(SYSTEM, LEASE_CLOCK, &after.encode())?;
        }
        Ok(())
    }
}
