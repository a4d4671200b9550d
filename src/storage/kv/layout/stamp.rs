//! The encoding of stamps (version metadata), within a record head or on their own. See also docs/FORMAT.md, "state
//! machine".
//!
//! ```text
//! time u64 · base u64 · dot · [if the version was reissued: times u8 · dot]
//! dot: origin u64 · revision u48 · ordinal u16
//! ```

use bytes::{Buf, BufMut};

use crate::eventual::{Dot, HybridTimestamp, Origin, Reissue, Stamp};

pub fn put_stamp(bytes: &mut Vec<u8>, stamp: &Stamp) {
    bytes.put_u64_le(stamp.time.number());
    bytes.put_u64_le(stamp.base.number());
    put_dot(bytes, stamp.name);
    if let Some(reissue) = stamp.told {
        bytes.put_u8(reissue.times);
        put_dot(bytes, reissue.dot);
    }
}

/// Decodes a stamp and advances `bytes`, which must be long enough.
pub fn take_stamp(bytes: &mut impl Buf, is_reissued: bool) -> Stamp {
    let time = HybridTimestamp::from_number(bytes.get_u64_le());
    let base = HybridTimestamp::from_number(bytes.get_u64_le());
    let name = read_dot(bytes);
    let reissue = is_reissued.then(|| Reissue { times: bytes.get_u8(), dot: read_dot(bytes) });
    Stamp { time, name, told: reissue, base }
}

fn put_dot(bytes: &mut Vec<u8>, dot: Dot) {
    bytes.put_u64_le(dot.origin.number());
    bytes.put_uint_le(dot.revision, 6);
    bytes.put_u16_le(dot.ordinal);
}

fn read_dot(bytes: &mut impl Buf) -> Dot {
    let origin = Origin::from_number(bytes.get_u64_le());
    Dot { origin, revision: bytes.get_uint_le(6), ordinal: bytes.get_u16_le() }
}
