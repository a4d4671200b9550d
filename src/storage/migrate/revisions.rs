//! The restore of a backup whose store release 0.4 had restored. That release recorded no ceiling (`backup::revisions`).

use crate::types::Revision;

/// Returns by how much the next restore must start above the ceiling. `last` is the backup's revision, `ceiling` the ceiling at its
/// time, and `gap` the allowance for later writes.
///
/// A store that was never restored is below `gap`. One that was is near the ceiling or above it, and rounding gives all its backups
/// the same lead.
pub(crate) fn lead_over_ceiling(last: Revision, ceiling: Revision, gap: u64) -> u64 {
    if last < gap { 0 } else { (last + gap).saturating_sub(ceiling).next_multiple_of(gap) }
}
