//! Continuous backup: the leader uploads committed log entries and snapshots to a *location*, from which any revision
//! can be restored. docs/design/backup.md has the rules and their reasons.
//!
//! ```text
//! archive     the trait of a location, and the objects in it
//! names       the names of timelines and objects
//! catalog     a listing of a location
//! spans       the ranges of revisions that a catalog can restore
//! restore     rebuilds a state from a snapshot and the log after it
//! report      describes and verifies a location
//!
//! uploader    the actor that follows this node's role and reports the status
//! session     the start of a leader's timeline, and the detection of other writers
//! shipping    uploads and merges log entries
//! snapshots   uploads snapshots
//! retention   deletes what is no longer needed
//! restorer    the actor that restores in a running node: for `undo`, and in place of a bootstrap
//! ```

mod archive;
mod catalog;
mod names;
mod report;
mod restore;
mod restorer;
mod retention;
mod session;
mod shipping;
mod snapshots;
mod spans;
mod uploader;

use std::sync::Arc;
use std::time::Duration;

pub use self::archive::{Archive, ArchiveError, Listed, Location, Pending};
pub use self::catalog::Catalog;
pub use self::report::Verification;
pub use self::restore::{Plan, Rebuilt};
pub(super) use self::restorer::Restorer;
pub(super) use self::uploader::Uploader;
use crate::config::BackupSettings;

#[derive(Clone)]
#[non_exhaustive]
pub struct BackupOptions {
    pub location: Arc<dyn Location>,
    pub settings: BackupSettings,
    /// The time that a leader may take at shutdown to upload the rest of its log.
    pub shutdown_timeout: Duration,
    /// The size at which an object is full. This and the following fields are lowered only by simulations.
    pub object_bytes: usize,
    /// The number of small log objects that are merged into one.
    pub merge_count: usize,
    /// The time between two checks for another writer.
    pub rival_interval: Duration,
}

impl BackupOptions {
    pub fn new(
        location: Arc<dyn Location>,
        settings: BackupSettings,
        shutdown_timeout: Duration,
    ) -> BackupOptions {
        let (object_bytes, merge_count, rival_interval) = (4 << 20, 1_000, Duration::from_secs(60));
        BackupOptions {
            location,
            settings,
            shutdown_timeout,
            object_bytes,
            merge_count,
            rival_interval,
        }
    }
}
