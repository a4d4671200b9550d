//! Former names and paths of released items.
//!
//! Each module here is named for the path of the module that had these names, and that module re-exports it.

pub mod codec {
    pub use crate::codec::encode_append as encode_behind;
}

pub mod eventual {
    pub use crate::eventual::{
        GcHorizon as Settled, HybridTimestamp as Moment, OriginHistory as Lives, Reissue as Told,
        ResyncAction as Back, SyncState as Standing, gc as settled, origins as lives,
        resync as returning, resync_action as take_back,
    };
}

pub mod eventual_gc {
    pub use crate::eventual::gc::{GcHorizon as Settled, SyncState as Standing};
}

pub mod eventual_identity {
    pub use crate::types::since::STORE_IDS as STORE_ID_LEVEL;
}

pub mod eventual_origins {
    pub use crate::eventual::origins::OriginHistory as Lives;
}

pub mod eventual_resync {
    pub use crate::eventual::resync::{ResyncAction as Back, resync_action as take_back};
}

pub mod eventual_stamp {
    pub use crate::eventual::stamp::{
        HybridTimestamp as Moment, InvalidVersionId as NotAName, Reissue as Told,
    };
}

pub mod eventual_step {
    pub use crate::eventual::step::{
        Coverage as Knowledge, MAX_REISSUED as MAX_ANEW, ReplicatedRecord as Carried,
        StepResult as Stepped,
    };
}

pub mod storage {
    pub use crate::storage::store::{checkpoint, compact, cursor, snapshot, txn};
    pub use crate::storage::verify::{check, scrub};
    pub use crate::storage::{METADATA_BYTES as FACTS_BYTES, Metadata as Facts};
}

pub mod storage_backup_etcd {
    pub use crate::storage::backup::etcd::LimitViolations as Misfits;
}

pub mod storage_backup_file {
    pub use crate::storage::backup::file::BackupHeader as About;
}

pub mod storage_bolt {
    pub use crate::storage::bolt::{MAX_KEY_OFFSET as KEY_AT_MOST, has_magic as is_begun_by};
}

pub mod storage_inspect {
    pub use crate::storage::inspect::Corruption as Damage;
}

pub mod storage_inspect_page {
    pub use crate::storage::inspect::page::CellPayload as Carried;
}

pub mod storage_kv {
    pub use crate::storage::kv::HistoryError as PastError;
}

pub mod storage_kv_by_change {
    pub use crate::storage::kv::by_change::MeasuredRecord as Placed;
}

pub mod storage_kv_clock_steps {
    pub use crate::types::since::CLOCK_STEPS as CLOCK_STEPS_LEVEL;
}

pub mod storage_kv_layout {
    pub use crate::storage::kv::layout::KvMetadata as KvFacts;
}

pub mod storage_kv_replica {
    pub use crate::storage::kv::replica::{
        RangeChecksum as Sum, ScanChunk as Found, VersionMeta as Held,
    };
}

pub mod storage_log_scrub {
    pub use crate::storage::log::scrub::LogScrubReport as LogScrubbed;
}

pub mod storage_reserve {
    pub use crate::storage::reserve::remove_leftover as give_up;
}

pub mod storage_store {
    pub use crate::storage::store::PendingCheckpoint as Flight;
}

pub mod storage_store_compact {
    pub use crate::storage::store::compact::CompactionTrigger as Settled;
}

pub mod storage_store_cursor {
    pub use crate::storage::store::cursor::EntryRef as Lent;
}

pub mod storage_verify_scrub {
    pub use crate::storage::verify::scrub::ScrubReport as Scrubbed;
}

pub mod text {
    pub use crate::text::{DurationError as NoDuration, strip_bom as without_mark};
}

pub mod types {
    pub use crate::types::since::{
        ETCD_API as ETCD_LEVEL, KEEP_EXPIRY as KEEP_EXPIRY_LEVEL, LEASE_CLOCK as LEASE_CLOCK_LEVEL,
        MEMBER_ATTRIBUTES as MEMBER_ATTRIBUTES_LEVEL, RECENT_HISTORY as HISTORY_LEVEL,
        SIGNED_TOKENS as SIGNED_TOKEN_LEVEL,
    };
    pub use crate::types::{
        AuthorizedOperation as Judged, RangePermission as RangeRight, RolePermissions as Rights,
    };
}
