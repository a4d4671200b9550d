//! The file `scrub`, from which an interrupted pass of the scrub continues. See docs/FORMAT.md.
//!
//! It is a hint. Without it, or if it is corrupt, the pass starts again.

use std::io;

use bytes::{Buf, BufMut};

use crate::storage::disk::{Disk, replace_file};
use crate::storage::node_file::SCRUB;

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
        disk.list().ok()?.iter().find(|name| *name == SCRUB)?;
        let file = disk.open(SCRUB).ok()?;
        let mut bytes = vec![0; file.len().ok()?.min(MAX_FILE_BYTES) as usize];
        file.read_at(0, &mut bytes).ok()?;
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
        match disk.remove(SCRUB) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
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
}
