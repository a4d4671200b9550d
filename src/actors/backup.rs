//! Continuous backup: the leader uploads committed log entries and snapshots to a *location*, from which any revision
//! can be restored. docs/design/backup.md has the rules and their reasons.
//!
//! ```text
//! location       the trait of a bucket or a directory
//! archive        the objects in it: encoding, timeouts and retries
//! names          the names of timelines and objects
//! catalog        the contents of a location
//! listing        reads all of a catalog, or only its end
//! spans          the ranges of revisions that a catalog can restore
//! eras           orders its times in spite of clock steps
//! plan           chooses the objects for a target
//! log_reader     downloads and decodes log objects
//! restore        rebuilds a state from a snapshot and the log after it
//! report         describes and verifies a whole location
//!
//! uploader       the actor that follows this node's role and reports the status
//! probe          tells a location that denies all downloads from one that withholds an object
//! standby        checks that a follower could take over
//! session        a leader's timeline
//! ownership      decides whether a store may write to a location
//! key_check      refuses a node that lacks the key of the backup
//! log_match      tells the cluster's timelines from those of a copy
//! shipping       uploads and merges log entries
//! borrowing      reads purged entries from other members
//! snapshots      decides when a snapshot is due
//! upload         uploads one snapshot, also after a change of leader
//! audit          notices lost objects and other writers, and starts repairs
//! verification   checks the newest snapshot and the log after it
//! read_back      reads them, and saves its position for a successor
//! retention      deletes what is no longer needed
//! restorer       the actor that restores in a running node: for `undo`, and in place of a bootstrap
//! ```

mod archive;
mod audit;
mod borrowing;
mod catalog;
mod eras;
mod key_check;
mod listing;
mod location;
mod log_match;
mod log_reader;
mod names;
mod ownership;
mod plan;
mod probe;
mod read_back;
mod report;
mod restore;
mod restorer;
mod retention;
mod session;
mod shipping;
mod snapshots;
mod spans;
mod standby;
mod upload;
mod uploader;
mod verification;

use std::sync::Arc;
use std::time::Duration;

pub use self::archive::{Archive, ArchiveError};
pub use self::catalog::Catalog;
pub use self::location::{Listed, Listing, Location, LocationError, Page, Pending, Request};
pub use self::plan::Plan;
pub use self::report::Verification;
pub use self::restore::Rebuilt;
pub(super) use self::restorer::Restorer;
pub(super) use self::uploader::Uploader;
use crate::config::BackupSettings;

#[derive(Clone)]
pub struct BackupOptions {
    pub location: Arc<dyn Location>,
    pub settings: BackupSettings,
    /// The time that a leader may take at shutdown to upload the rest of its log.
    pub shutdown_timeout: Duration,
    /// The size at which an object is full. This and the following fields are lowered only by simulations.
    pub object_bytes: usize,
    /// The number of small log objects that are merged into one.
    pub merge_count: usize,
    /// The time between two audits, which look for lost objects and for another writer.
    pub rival_interval: Duration,
}

impl BackupOptions {
    pub fn new(
        location: Arc<dyn Location>,
        settings: BackupSettings,
        shutdown_timeout: Duration,
    ) -> BackupOptions {
        let (object_bytes, merge_count, rival_interval) = (4 << 20, 1_000, Duration::from_secs(45));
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
