//! The revisions that damaged objects can have made unrestorable: from the start of each object to the next verified backup.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use conuredb::types::Revision;

use crate::reference::Reference;

#[derive(Default)]
pub struct Damages(RefCell<Vec<Damage>>);

struct Damage {
    first_index: u64,
    repaired_at: Option<Revision>,
}

impl Damages {
    /// Records the damage of an object, or of all.
    pub fn note(&self, object: Option<&str>) {
        let first_index = object.and_then(first_index).unwrap_or(0);
        self.0.borrow_mut().push(Damage { first_index, repaired_at: None });
    }

    pub fn awaits_repair(&self) -> bool {
        self.0.borrow().iter().any(|damage| damage.repaired_at.is_none())
    }

    /// Records that the backup of `revision` was verified after the last damage.
    pub fn note_repair(&self, revision: Revision) {
        for damage in self.0.borrow_mut().iter_mut() {
            damage.repaired_at.get_or_insert(revision);
        }
    }

    pub fn affect(&self, revisions: RangeInclusive<Revision>, reference: &Reference) -> bool {
        self.0.borrow().iter().any(|damage| {
            reference.revision_before(damage.first_index) <= *revisions.end()
                && damage.repaired_at.is_none_or(|repaired| *revisions.start() < repaired)
        })
    }
}

/// Returns the first log index that depends on a log object or on a part of a snapshot.
fn first_index(object: &str) -> Option<u64> {
    let mut segments = object.split('/').skip(1);
    let (folder, name) = segments.next().zip(segments.next())?;
    let mut numbers = name.split('-').filter_map(|number| number.parse::<u64>().ok());
    let index = numbers.next()?;
    Some(if folder == "log" { index + 1 - numbers.next()? } else { index })
}

/// Returns the last log index of a log object.
pub fn last_index(object: &str) -> Option<u64> {
    object.split_once("/log/")?.1.split('-').next()?.parse().ok()
}
