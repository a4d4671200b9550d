//! The files `scrub` and `replica-checks`, from which an interrupted pass continues. See docs/FORMAT.md.
//!
//! They are hints. Without one, or if it is corrupt, its pass starts again.

use std::io;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::storage::disk::{Disk, replace_file};
use crate::storage::node_file::{REPLICA_CHECKS, SCRUB};
use crate::types::Key;

const VERSION: u8 = 1;
const FIXED_BYTES: usize = 1 + 8 + 1 + 4 + 2;
const MAX_FILE_BYTES: u64 = 16 << 10;

/// The first place that a pass has not verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubPosition {
    /// The bytes that the pass has read so far.
    pub verified_bytes: u64,
    /// The tree of the store, and the key in it.
    pub tree: u8,
    pub key: Vec<u8>,
    /// The segment of the log, once the store is verified, and 0 until then.
    pub segment: u32,
}

impl ScrubPosition {
    /// Returns the saved position, if there is one and it can be read.
    pub fn load(disk: &dyn Disk) -> Option<ScrubPosition> {
        let bytes = read(disk, SCRUB)?;
        let mut fields = bytes.get(..FIXED_BYTES)?;
        let (version, verified_bytes) = (fields.get_u8(), fields.get_u64_le());
        let (tree, segment) = (fields.get_u8(), fields.get_u32_le());
        let (content, rest) =
            bytes.split_at_checked(FIXED_BYTES + usize::from(fields.get_u16_le()))?;
        let is_valid =
            version == VERSION && rest.starts_with(&crc32fast::hash(content).to_le_bytes());
        is_valid.then(|| ScrubPosition {
            verified_bytes,
            tree,
            key: content[FIXED_BYTES..].to_vec(),
            segment,
        })
    }

    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut bytes = vec![VERSION];
        bytes.put_u64_le(self.verified_bytes);
        bytes.put_u8(self.tree);
        bytes.put_u32_le(self.segment);
        bytes.put_u16_le(self.key.len() as u16);
        bytes.put_slice(&self.key);
        bytes.put_u32_le(crc32fast::hash(&bytes));
        replace_file(disk, SCRUB, |file| file.write_at(0, &bytes))
    }

    /// Removes the saved position. A crash may undo that, and the end of the pass is then repeated.
    pub fn remove(disk: &dyn Disk) -> io::Result<()> {
        remove(disk, SCRUB)
    }
}

/// The progress of the periodic checks of an eventually consistent store. The default is the start of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaChecks {
    /// Whether the round has finished its search for orphans.
    pub is_comparing: bool,
    pub search: KeyCursor,
    pub comparison: KeyCursor,
}

/// The last key that a check has read, and the number of keys up to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyCursor {
    pub after: Option<Key>,
    pub keys: u64,
}

impl ReplicaChecks {
    /// Returns the saved progress, if there is any and it can be read.
    pub fn load(disk: &dyn Disk) -> Option<ReplicaChecks> {
        let bytes = read(disk, REPLICA_CHECKS)?;
        let (len, rest) = bytes.split_first_chunk()?;
        let (content, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*len)))?;
        let is_intact = rest.starts_with(&crc32fast::hash(content).to_le_bytes());
        codec::decode(content.strip_prefix(&[VERSION]).filter(|_| is_intact)?).ok()
    }

    /// Saves the progress. At the start of a round, it removes the file.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        if *self == ReplicaChecks::default() {
            return remove(disk, REPLICA_CHECKS);
        }
        let content = [&[VERSION], &codec::encode(self).map_err(io::Error::other)?[..]].concat();
        let (len, crc) = (content.len() as u16, crc32fast::hash(&content));
        let bytes = [&len.to_le_bytes()[..], &content, &crc.to_le_bytes()].concat();
        replace_file(disk, REPLICA_CHECKS, |file| file.write_at(0, &bytes))
    }
}

/// Reads a file without creating it.
fn read(disk: &dyn Disk, name: &str) -> Option<Vec<u8>> {
    disk.list().ok()?.iter().find(|listed| *listed == name)?;
    let file = disk.open(name).ok()?;
    let mut bytes = vec![0; file.len().ok()?.min(MAX_FILE_BYTES) as usize];
    file.read_at(0, &mut bytes).ok().map(|()| bytes)
}

fn remove(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::MemDisk;

    #[test]
    fn position_is_loaded_unless_any_byte_is_corrupt() {
        let disk = MemDisk::new();
        assert_eq!(ScrubPosition::load(&disk), None);
        let position = ScrubPosition { verified_bytes: 7, tree: 2, key: b"key".into(), segment: 0 };
        position.save(&disk).unwrap();
        for offset in 0..disk.contents()[SCRUB].len() as u64 {
            assert_eq!(ScrubPosition::load(&disk).as_ref(), Some(&position));
            disk.flip_bit(SCRUB, offset, 6);
            assert_eq!(ScrubPosition::load(&disk), None, "byte {offset}");
            disk.flip_bit(SCRUB, offset, 6);
        }
        ScrubPosition::remove(&disk).unwrap();
        assert!(disk.contents().is_empty());
    }

    #[test]
    fn replica_checks_are_loaded_unless_any_byte_is_corrupt() {
        let disk = MemDisk::new();
        let search = KeyCursor { after: Key::new("k".to_owned()).ok(), keys: 9 };
        let checks = ReplicaChecks { search, ..ReplicaChecks::default() };
        checks.save(&disk).unwrap();
        for offset in 0..disk.contents()[REPLICA_CHECKS].len() as u64 {
            assert_eq!(ReplicaChecks::load(&disk).as_ref(), Some(&checks));
            disk.flip_bit(REPLICA_CHECKS, offset, 0);
            assert_eq!(ReplicaChecks::load(&disk), None, "byte {offset}");
            disk.flip_bit(REPLICA_CHECKS, offset, 0);
        }
        ReplicaChecks::default().save(&disk).unwrap();
        assert!(disk.contents().is_empty());
    }
}
