//! The codes of health problems. They are stable, and docs/HEALTH.md describes each.

use crate::api::health::HealthProblem;

/// The kind of a health problem. Its text is its name in snake case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantArray))]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum HealthCode {
    Alarm,
    BackupFailing,
    BackupForked,
    BackupLocationMismatch,
    BackupNotRunning,
    BackupRetentionFailing,
    BackupStandbyFailing,
    CannotRestart,
    CertificateExpired,
    CertificateExpiring,
    ClockSkew,
    Corruption,
    CutOff,
    DiskFull,
    DiskLow,
    DiskSlow,
    ElectionTooSlow,
    EncryptionKeyMismatch,
    EvenVoters,
    FrequentElections,
    HistoryDiverged,
    LeaderStalled,
    LimitReached,
    LinkDown,
    MemberDown,
    MemberEmpty,
    MemberLagging,
    MemberNotReady,
    MemberNotStoring,
    MemberUnreachable,
    MemberUnstarted,
    MembersBusy,
    NoLeader,
    NoQuorum,
    NotAMember,
    OldClusterRunning,
    OpenAccess,
    PrefixQuotaNear,
    QuotaMismatch,
    QuotaNear,
    QuotaReached,
    ReadOnly,
    RecoveryProvisional,
    ReleaseMismatch,
    RestartNeeded,
    RootPasswordUnused,
    SeedUnreachable,
    SplitCluster,
    StoreDiskFailing,
    UsersFileInvalid,
    UsersFileMistake,
    UsersMismatch,
}

impl HealthCode {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether `problem` has this code. It may come from a later release, with a code that this one does not know.
    pub fn matches(self, problem: &HealthProblem) -> bool {
        problem.code == self.as_str()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use strum::VariantArray;

    use super::*;

    #[test]
    fn manual_lists_exactly_these_codes() {
        let (_, table) =
            include_str!("../../docs/HEALTH.md").split_once("| Code | Severity |").unwrap();
        let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
        let first_cells = rows.map(|row| row.split('|').nth(1).unwrap());
        let documented: BTreeSet<&str> =
            first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        assert_eq!(documented, HealthCode::VARIANTS.iter().map(|code| code.as_str()).collect());
    }
}
