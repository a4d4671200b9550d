//! The part of a record's encoding that the B-tree needs for its totals: whether the record is a tombstone, and how long its
//! value is. `kv::layout` has the whole encoding.

use crate::types::Revision;

pub(crate) const FLAG_EXPIRES: u8 = 1;
pub(crate) const FLAG_DELETED: u8 = 2;
pub(crate) const FLAG_ORDINAL: u8 = 4;
pub(crate) const FLAG_LEASE: u8 = 8;
pub(crate) const FLAG_STAMP: u8 = 0x10;
pub(crate) const FLAG_REISSUED: u8 = 0x20;
/// The same bit has this meaning in a record without a stamp.
pub(crate) const FLAG_AUTHORSHIP: u8 = FLAG_REISSUED;
pub(crate) const FLAG_COMPRESSED: u8 = 0x40;
pub(crate) const FLAG_WIDE: u8 = 0x80;

/// The length of the two revisions and the version, without and with [`FLAG_WIDE`].
pub(crate) const NARROW_BYTES: usize = 6 + 4 + 2;
pub(crate) const WIDE_BYTES: usize = 3 * 8;

/// The length of the field that ends the head of a compressed record.
pub(crate) const PLAIN_LEN_BYTES: usize = 4;

/// The length of a version's time and of the ID of its user.
pub(crate) const TIME_BYTES: usize = 6;
pub(crate) const USER_ID_BYTES: usize = 3;
pub(crate) const AUTHORSHIP_BYTES: usize = TIME_BYTES + USER_ID_BYTES;

const DOT_BYTES: usize = 8 + 6 + 2;

/// Returns the encoded length of a stamp, which is greater for a reissued version.
pub const fn stamp_len(is_reissued: bool) -> usize {
    8 + 8 + DOT_BYTES + if is_reissued { 1 + DOT_BYTES } else { 0 }
}

/// Returns the length of a record head that begins with `flags`.
#[inline]
pub(crate) fn head_len(flags: u8) -> usize {
    // A table, because a commit calls this for every record of every leaf that it has modified.
    const LENGTHS: [u8; 256] = {
        let (mut lengths, mut flags) = ([0; 256], 0);
        while flags < lengths.len() {
            lengths[flags] = compute_head_len(flags as u8) as u8;
            flags += 1;
        }
        lengths
    };
    LENGTHS[usize::from(flags)].into()
}

const fn compute_head_len(flags: u8) -> usize {
    let numbers = if flags & FLAG_WIDE != 0 { WIDE_BYTES } else { NARROW_BYTES };
    let expiry = if flags & (FLAG_EXPIRES | FLAG_LEASE) != 0 { 8 } else { 0 };
    let ordinal = if flags & FLAG_ORDINAL != 0 { 4 } else { 0 };
    let stamp = if flags & FLAG_STAMP != 0 { stamp_len(flags & FLAG_REISSUED != 0) } else { 0 };
    let authorship = if has_authorship(flags) { AUTHORSHIP_BYTES } else { 0 };
    let plain_len = if flags & FLAG_COMPRESSED != 0 { PLAIN_LEN_BYTES } else { 0 };
    1 + numbers + expiry + ordinal + stamp + authorship + plain_len
}

#[inline]
pub(crate) const fn has_authorship(flags: u8) -> bool {
    flags & (FLAG_STAMP | FLAG_AUTHORSHIP) == FLAG_AUTHORSHIP
}

/// Returns the length of the client's value, if the record that begins with `head` is compressed.
#[inline]
pub(crate) fn plain_len(head: &[u8]) -> Option<u32> {
    let flags = head.first().filter(|flags| *flags & FLAG_COMPRESSED != 0)?;
    Some(u32::from_le_bytes(*head.get(head_len(*flags) - PLAIN_LEN_BYTES..)?.first_chunk()?))
}

/// Returns by how much a record of `stored_len` bytes would be longer without compression. Replicated decisions must add this
/// to every stored length, because each node compresses on its own.
#[inline]
pub(crate) fn saved_bytes(head: &[u8], stored_len: usize) -> usize {
    plain_len(head).map_or(0, |plain_len| {
        (head_len(head[0]) - PLAIN_LEN_BYTES + plain_len as usize).saturating_sub(stored_len)
    })
}

/// Returns the length of the client's value in `stored_len` bytes that begin with `head`, or `None` for a tombstone.
#[inline]
pub(crate) fn value_len(head: &[u8], stored_len: usize) -> Option<usize> {
    let flags = head.first().copied().unwrap_or_default();
    if flags & (FLAG_DELETED | FLAG_COMPRESSED) == 0 {
        return Some(stored_len.saturating_sub(head_len(flags)));
    }
    (flags & FLAG_DELETED == 0).then(|| plain_len(head).unwrap_or_default() as usize)
}

/// Returns the revision of the delete that left `tombstone`, or `None` if it is truncated.
#[inline]
pub(crate) fn delete_revision(tombstone: &[u8]) -> Option<Revision> {
    let (flags, numbers) = tombstone.split_first()?;
    if flags & FLAG_WIDE != 0 {
        return Some(u64::from_le_bytes(*numbers.get(8..)?.first_chunk()?));
    }
    // The revision is relative to `create_revision`, which is 0.
    Some(u32::from_le_bytes(*numbers.get(6..)?.first_chunk()?).into())
}
