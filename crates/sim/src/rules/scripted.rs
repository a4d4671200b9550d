//! A scripted run that detects premature tombstone GC. Random steps reach this case too rarely, and when they do, later
//! writes hide the resurrected key.

use super::disk::KEYS;
use super::{Body, MAX_NODES, World};

/// The nodes that write the key, delete it, and receive only the tombstone.
const WRITER: usize = 0;
const DELETER: usize = 1;
const TOMBSTONE_RECEIVER: usize = 2;

impl World {
    /// Returns whether there are enough members for the script.
    pub(super) fn can_run_script(&self) -> bool {
        self.members(WRITER).contains(&TOMBSTONE_RECEIVER)
    }

    /// Delivers a tombstone to a node that has not received the write which it deletes. The writer then restarts from a
    /// copy of its disk that still has the key, and scans the tombstone's receiver. If the receiver purged the
    /// tombstone before its version vector covered the write, the key is resurrected.
    pub(super) fn run_script(&mut self) -> Result<(), String> {
        self.is_quiescent = true;
        self.write(WRITER, 0, false, None);
        self.save_copy(WRITER);
        self.exchange_heartbeats()?;
        self.stream(WRITER, DELETER);
        self.drain()?;
        self.write(DELETER, 0, true, None);
        self.members(DELETER).into_iter().for_each(|to| self.stream(DELETER, to));
        self.drain()?;
        self.exchange_heartbeats()?;
        self.advance_horizon(TOMBSTONE_RECEIVER);
        self.roll_back(0, WRITER);
        self.exchange_heartbeats()?;
        for _ in 0..4 * KEYS {
            self.scan(WRITER, TOMBSTONE_RECEIVER);
            self.drain()?;
        }
        self.quiesce()
    }

    fn exchange_heartbeats(&mut self) -> Result<(), String> {
        for from in 0..MAX_NODES {
            self.members(from).into_iter().for_each(|to| self.send(from, to, Body::Heartbeat));
        }
        self.drain()
    }
}
