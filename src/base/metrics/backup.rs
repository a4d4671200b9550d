//! The status of the continuous backup, for `/status` and as gauges.

use serde::{Deserialize, Serialize};

use super::Metrics;

/// The numbers are the values of `conuredb_backup_state`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupState {
    /// This node is not the leader.
    #[default]
    Standby = 1,
    Ok = 2,
    Starting = 3,
    Behind = 4,
    Refused = 5,
    Shared = 6,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct BackupStatus {
    pub state: BackupState,
    pub revision: u64,
    pub lag_ms: u64,
    pub error: Option<String>,
    pub retention_error: Option<String>,
    pub verified_revision: Option<u64>,
    pub verified_at_ms: Option<u64>,
}

impl Metrics {
    pub fn set_backup(&self, status: &BackupStatus) {
        self.backup_state.set(status.state as u64);
        self.backup_revision.set(status.revision);
        self.backup_lag_ms.set(status.lag_ms);
        self.backup_verified_revision.set(status.verified_revision.unwrap_or(0));
        self.backup_verified_timestamp.set(status.verified_at_ms.unwrap_or(0) / 1_000);
    }
}
