//! A run that is told step by step: random ones come to it too seldom, and then write over what it leaves.

use super::disk::KEYS;
use super::{Body, NODES, World};

/// Who writes the key, who deletes it, and who hears of the deletion alone.
const WRITER: usize = 0;
const DELETER: usize = 1;
const THIRD: usize = 2;

impl World {
    /// Whether there are members enough for the story.
    pub(super) fn has_story(&self) -> bool {
        self.members(WRITER).contains(&THIRD)
    }

    /// A deletion reaches a node that lacks what it replaced. The writer then starts from a copy that has the key, and asks that
    /// node. If the deletion was settled without the write, the key comes back.
    pub(super) fn outrun_a_write(&mut self) -> Result<(), String> {
        self.is_resting = true;
        self.write(WRITER, 0, false, None);
        self.copy(WRITER);
        self.greet_all()?;
        self.stream(WRITER, DELETER);
        self.drain()?;
        self.write(DELETER, 0, true, None);
        self.members(DELETER).into_iter().for_each(|to| self.stream(DELETER, to));
        self.drain()?;
        self.greet_all()?;
        self.settle(THIRD);
        self.put_back(0, WRITER);
        self.greet_all()?;
        for _ in 0..4 * KEYS {
            self.walk(WRITER, THIRD);
            self.drain()?;
        }
        self.rest()
    }

    fn greet_all(&mut self) -> Result<(), String> {
        for from in 0..NODES {
            self.members(from).into_iter().for_each(|to| self.send(from, to, Body::Hello));
        }
        self.drain()
    }
}
