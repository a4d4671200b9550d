//! Planted bugs, which prove that the simulator detects real ones.
//!
//! Each bug has one hook, `planted(PlantedBug::…)`, at the line that it breaks. Without the cargo feature
//! `planted-bugs` the hook is a constant `false`, and the binary contains none of the bugs. With the feature, a thread
//! enables at most one bug at a time. Only `conure-sim` does so; a node built with the feature still behaves correctly.

/// A deliberate bug that the simulator must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum PlantedBug {
    /// A vote is granted but not persisted, so a restart forgets it.
    VoteNotPersisted,
    /// The log is written and not synced.
    FsyncSkipped,
    /// An append is acknowledged before it is flushed.
    AckBeforeFlush,
    /// A checkpoint records the applied index of the previous checkpoint.
    AppliedIndexNotAtomic,
    /// A read that arrives during a read-index round uses that round's index.
    ReadRoundReused,
    /// A leader serves reads without confirming its leadership with a quorum.
    ReadWithoutQuorum,
    /// A read does not wait until this node has applied the read index.
    AppliedNotAwaited,
    /// A leader serves lease reads for as long as it considers itself the leader.
    LeaseTooLong,
    /// An unreachable leader is replaced while it may still serve lease reads.
    LeaseNotAwaited,
    /// A page is served even if its checksum is wrong.
    ChecksumIgnored,
    /// A log record is accepted even if its payload checksum is wrong.
    TornTailAccepted,
    /// A snapshot is installed without the membership.
    SnapshotWithoutMembership,
    /// A snapshot is installed without the sessions.
    SessionsNotInSnapshot,
    /// A learner is promoted to voter however far it lags.
    LearnerStageSkipped,
    /// A condition is checked when the write is proposed, not when it is applied.
    ConditionCheckedAtPropose,
    /// A retried request is applied again.
    RetryAppliedAgain,
    /// A transaction executes only its first operation and its reads, but is acknowledged in full.
    TxnAppliesHalf,
    /// A watcher misses the first revision of an applied batch.
    WatchMissesBatchBoundary,
    /// A node hides records whose deadline has passed by its own clock.
    ExpiryByLocalClock,
    /// A lease renewal is acknowledged, but does not extend the lease.
    LeaseKeptAliveInVain,
    /// The keys of an expired lease are not deleted.
    LeaseKeysStay,
    /// A write is applied although the auth epoch has changed since it was authorized.
    FormerRulesCount,
    /// A restored store continues from the revision of its backup, and so reuses revisions that the original store
    /// assigned after the backup.
    RestoreGoesOn,
    /// A node keeps running after its data directory was deleted.
    LostDirectoryUnnoticed,
    /// A leader measures elapsed time with its wall clock.
    WallClockBelieved,
    /// The first node of the member list bootstraps a cluster without querying the other nodes.
    FounderAsksNobody,
    /// A bootstrap node assumes that an unreachable node belongs to no cluster.
    SilentTakenForNew,
    /// Every node of the member list bootstraps a cluster, not only the first.
    EachNodeFounds,
    /// A restarted node reuses its previous origin.
    OriginKept,
    /// Every chunk of an anti-entropy scan is treated as the last.
    WalkEndsEarly,
    /// Tombstones are purged although unreachable members have not received them.
    SettledWithoutAll,
    /// A delete of a key that the node does not have leaves no tombstone.
    NothingBuried,
    /// A node of another store is accepted as a member.
    StoreIdIgnored,
    /// A nested transaction always takes the success branch of its inner transactions.
    InnerCompareIgnored,
    /// An etcd range at an earlier revision returns the current state.
    RangeRevisionIgnored,
    /// A read that must be current as of its arrival accepts a read index obtained before it arrived.
    ArrivalBackdated,
    /// A checkpoint that was postponed under load stays postponed when the load stops.
    StretchNeverEnds,
    /// A checkpoint that syncs in chunks skips the first page after each sync.
    ChunkSkipsPage,
    /// Other responses of an etcd watch stream are sent between the fragments of one response.
    FragmentsInterleaved,
    /// An etcd watch stream reports progress without waiting for a watch that lags.
    ProgressAheadOfEvents,
    /// A request that is in flight keeps its permissions when its credential is revoked.
    RevokedCredentialAccepted,
    /// A forwarded write whose response is lost is sent again without consulting the log.
    LostResponseMeansLostWrite,
    /// A node does not recognize its own proposal in the log, and proposes it again in the next term.
    AppliedProposalMissed,
    /// A read-index round also serves the reads of overlapping rounds that began after it.
    RoundServesLaterRounds,
    /// A leader and the follower that requests a read index count as a quorum of any number of voters.
    FollowerTermIsQuorum,
    /// A leader does not confirm its leadership after listing the timelines of the backup.
    BackupLeaderUnconfirmed,
    /// A timeline continues another whose last entry has the same term, whatever its content.
    ParentChosenByTerm,
    /// Timelines with the same number sort at random.
    TimelineWithoutTerm,
    /// The backup includes entries that are not committed.
    UncommittedUploaded,
    /// The retention relies on a snapshot without reading it back.
    DeleteBeforeReadBack,
    /// A restore replays the log on a state without history.
    HistoryDroppedBeforeReplay,
    /// A log object may end with a blank entry, and a successor compares only that entry.
    ObjectEndsWithBlank,
    /// An encrypted log has one mark, which may share a cipher block with the last record.
    SingleMark,
    /// A file under an unknown key is discarded like a corrupt one.
    WrongKeyIsCorruption,
    /// The totals of a leaf include its tombstones.
    TombstonesCounted,
    /// The condition of an add sees an overdue counter, which the add itself finds missing.
    GuardSeesOverdueKey,
    /// A leader whose store hangs keeps its leadership.
    StalledStoreKeepsLeading,
    /// A recovered node takes the cluster that it replaces for an unrelated one.
    RecoveredNodeYields,
    /// A location that denies all downloads is repaired with new snapshots, between which the log is missing.
    DenialTakenForDamage,
    /// A member that has lost its disk counts as unreachable, so the verdict on a lost quorum is `unknown`.
    EmptyMemberUnreachable,
    /// Waiting writes are served first come, first served, instead of fairly among clients.
    WritesWaitInOrder,
    /// An expensive write waits until every other client has had as much service, however many they are.
    ExpensiveWriteStarves,
    /// A member that has lost its log segments starts with a new log.
    MissingLogTakenForEmpty,
    /// A KVS node that is fetching the keys of its store reports a key as missing.
    FetchingNodeDeniesKeys,
    /// A KVS node that has left serves the clients that ask for a member.
    LeftNodeKeepsClients,
    /// A checkpoint overwrites the pages between two dirty ones with zeros.
    GapNotPreserved,
    /// A new incarnation answers the requests for the one that it has replaced.
    IncarnationNotChecked,
    /// A voter accepts the heartbeats of a failed leader while it votes for the successor.
    FailedLeaderRenewsLease,
    /// A read index is confirmed with a role and a membership that may have changed.
    OutdatedMetricsTrusted,
    /// A leader counts the position that a follower reports with a conflict as an acknowledgement.
    ConflictHintCounted,
    /// A follower sends writes of any size over the connection of its renewals and reads, however little the link carries.
    WritesWaitInConnection,
    /// History is trimmed by the stored length of its changes, which depends on the compression of each node.
    TrimmedByStoredLength,
    /// An append times out although its bytes are still arriving.
    AppendTimesOutWhileMoving,
    /// A connect timeout includes a lookup of the name.
    LookupCountsAsConnecting,
    /// A leader whose entries reach no quorum keeps leading, and counts its followers as in service.
    StuckLogUnnoticed,
    /// A write does not wait for one that its connection has abandoned.
    AbandonedWriteOvertaken,
    /// A recovered cluster admits a member, and stays provisional.
    AdmissionConfirmsNothing,
    /// A connection that closes without a byte counts as a rejection.
    ClosedTakenForRejected,
    /// A resumed snapshot skips the rest of a tree, and counts only the records that it has sent.
    ResumedAtWrongKey,
    /// A follower takes entries of equal term and index for the same entries, whichever leadership has written them.
    LeadershipIdIgnored,
    /// An empty node bootstraps a cluster although a member of another has called it.
    FounderIgnoresCaller,
    /// A node that is first in its own list bootstraps, although another is first in its own too.
    FoundersNotCompared,
    /// A full resync copies a write that is older than the purged tombstones, and so may bring back a deleted key.
    OutdatedWriteCopied,
    /// A key that expires still counts toward its quota, on the nodes that have not measured the prefix since.
    ExpiredKeyKeepsQuota,
    /// A write is recorded with the user of an earlier write that shares its commit.
    AuthorOfEarlierWrite,
}

impl PlantedBug {
    pub const ALL: &[PlantedBug] = <PlantedBug as strum::VariantArray>::VARIANTS;

    /// Returns whether the bug is in the eventually consistent store.
    pub fn is_of_replicas(self) -> bool {
        matches!(
            self,
            PlantedBug::OriginKept
                | PlantedBug::WalkEndsEarly
                | PlantedBug::SettledWithoutAll
                | PlantedBug::NothingBuried
                | PlantedBug::StoreIdIgnored
                | PlantedBug::FetchingNodeDeniesKeys
                | PlantedBug::LeftNodeKeepsClients
                | PlantedBug::OutdatedWriteCopied
        )
    }

    /// Returns the name used on the command line and in reports.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<PlantedBug>> = const { std::cell::Cell::new(None) };
}

/// Returns whether this bug is enabled on the current thread.
#[cfg(feature = "planted-bugs")]
#[inline]
pub fn planted(bug: PlantedBug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns `false`, because this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
#[inline]
pub const fn planted(_: PlantedBug) -> bool {
    false
}

/// Enables a bug on the current thread, replacing any other. `None` disables it.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: Option<PlantedBug>) {
    PLANTED.set(bug);
}
