//! What the layers above the state machine need to know about each [`Operation`], in one table.

use super::{
    FIRST_LEVEL, Level, Lifetime, Modification, OLDEST_LIVE_LEVEL, Operation, TxnPart, since,
};

/// The kind of an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// A client's write of one key, which an eventually consistent store can replicate.
    IndependentKey,
    /// Any other operation of a client that has a plan.
    Keys,
    LeaseGrant,
    OtherRequest,
    /// Proposed by a node itself.
    Internal,
}

struct Properties {
    action: &'static str,
    level: Level,
    class: Class,
}

impl Operation {
    /// Returns whether clients may request this operation. All others are internal.
    #[inline]
    pub fn is_client_operation(&self) -> bool {
        self.properties().class != Class::Internal
    }

    /// Returns the protocol level that this operation requires. Members at a lower level cannot decode or apply it.
    pub fn level(&self) -> Level {
        let is_delete = |part: &TxnPart| matches!(part, TxnPart::Delete { .. });
        if let Operation::Nested(part) = self.unwrapped()
            && part.has(is_delete)
            && part.writes_twice()
        {
            return since::PUT_AND_DELETE;
        }
        self.properties().level
    }

    /// Returns the total size of the client's keys and values in this operation.
    pub fn payload_bytes(&self) -> usize {
        if let Operation::LeaseKeepAliveBatch { ids } = self.unwrapped() {
            // An encoded id takes at most 9 bytes.
            9 * ids.len()
        } else if let Operation::Replica(step) = self {
            step.payload_bytes()
        } else {
            self.plan().map_or(0, |plan| plan.payload_bytes())
        }
    }

    /// Returns the name of this operation in the request logs.
    #[doc(hidden)]
    pub fn action(&self) -> &'static str {
        self.properties().action
    }

    /// Returns whether this operation can grow the state permanently.
    #[doc(hidden)]
    pub fn grows_state(&self) -> bool {
        self.unwrapped().properties().class == Class::LeaseGrant
            // Deletes, which free space, wait for the rise to the oldest live level.
            || matches!(self, Operation::Raise { level } if *level > OLDEST_LIVE_LEVEL)
            || matches!(self, Operation::Replica(step) if step.adds())
            || self.plan().is_some_and(|plan| plan.has_put())
    }

    /// Borrows the client's operation without the authorization wrapper.
    #[doc(hidden)]
    pub fn unwrapped(&self) -> &Operation {
        if let Operation::Judged(authorized) = self { &authorized.operation } else { self }
    }

    /// Returns whether this operation only renews leases.
    #[doc(hidden)]
    pub fn is_renewal(&self) -> bool {
        matches!(
            self.unwrapped(),
            Operation::LeaseKeepAlive { .. } | Operation::LeaseKeepAliveBatch { .. }
        )
    }

    /// Returns whether an eventually consistent store ignores this operation. It replicates keys independently, which
    /// rules out transactions, leases and range deletes.
    #[doc(hidden)]
    pub fn needs_consensus(&self) -> bool {
        matches!(self.properties().class, Class::Keys | Class::LeaseGrant)
    }

    fn properties(&self) -> Properties {
        use Class::{IndependentKey, Internal, Keys, LeaseGrant, OtherRequest};
        let (action, level, class) = match self {
            Operation::Put { lifetime: Lifetime::Lease(_), .. } => ("put", FIRST_LEVEL, Keys),
            Operation::Put { .. } => ("put", FIRST_LEVEL, IndependentKey),
            Operation::PutKeepingExpiry { .. } => ("put", since::KEEP_EXPIRY, IndependentKey),
            Operation::Delete { .. } => ("delete", FIRST_LEVEL, IndependentKey),
            Operation::DeleteRange { .. } => ("delete", FIRST_LEVEL, Keys),
            Operation::DeleteRangeUpTo { .. } => ("delete", since::BATCHED_DELETES, Keys),
            Operation::Modify { modification, .. } => match **modification {
                Modification::Add(_) => ("add", since::MODIFY, Keys),
                Modification::Touch { .. } => ("touch", since::MODIFY, Keys),
                Modification::Copy { is_rename: false, .. } => ("copy", since::MODIFY, Keys),
                Modification::Copy { is_rename: true, .. } => ("rename", since::MODIFY, Keys),
            },
            Operation::Txn(_) => ("txn", FIRST_LEVEL, Keys),
            Operation::TxnKeepingExpiry { .. } => ("txn", since::KEEP_EXPIRY, Keys),
            Operation::ExtendedTxn(_) => ("txn", since::MODIFY, Keys),
            Operation::Nested(part) => match **part {
                TxnPart::Put { .. } => ("put", since::ETCD_API, Keys),
                TxnPart::Delete { .. } => ("delete", since::ETCD_API, Keys),
                TxnPart::Read { .. } | TxnPart::Txn(_) => ("txn", since::ETCD_API, Keys),
            },
            Operation::LeaseGrant { .. } => ("grant_lease", FIRST_LEVEL, LeaseGrant),
            Operation::LeaseGrantAs { .. } => ("grant_lease", since::ETCD_API, LeaseGrant),
            Operation::LeaseKeepAlive { .. } => ("renew_lease", FIRST_LEVEL, OtherRequest),
            Operation::LeaseKeepAliveBatch { .. } => {
                ("renew_lease", since::LEASE_CLOCK, OtherRequest)
            }
            Operation::LeaseRevoke { .. } => ("revoke_lease", FIRST_LEVEL, OtherRequest),
            Operation::Access(change) => ("change_access", change.level(), OtherRequest),
            Operation::Compact { .. } => ("compact", since::ETCD_API, OtherRequest),
            Operation::SetAlarm { .. } => ("set_alarm", since::ETCD_API, OtherRequest),
            Operation::Judged(it) => {
                (it.operation.action(), it.operation.properties().level, OtherRequest)
            }
            Operation::Expire => ("expire", FIRST_LEVEL, Internal),
            Operation::ExpireWithGrace { .. } => ("expire", since::OUTAGE_GRACE, Internal),
            Operation::Tick => ("tick", since::LEASE_CLOCK, Internal),
            Operation::RewindLeaseClock { .. } => {
                ("rewind_lease_clock", since::OUTAGE_GRACE, Internal)
            }
            Operation::Retain(_) => ("retain", FIRST_LEVEL, Internal),
            Operation::BoundHistory(_) => ("retain", since::RECENT_HISTORY, Internal),
            Operation::ClockAhead { .. } => ("set_clock_offset", since::CLOCK_OFFSET, Internal),
            Operation::ClockStep { .. } => ("set_clock_offset", since::CLOCK_STEPS, Internal),
            Operation::DecideRecovery { .. } => {
                ("decide_recovery", since::RECOVERY_DECISION, Internal)
            }
            Operation::ClockBound { .. } => ("set_clock_offset", since::CLOCK_BOUND, Internal),
            Operation::EtcdUrl { .. } => ("update_member", since::ETCD_API, Internal),
            Operation::SetMemberAttribute { .. } => {
                ("update_member", since::MEMBER_ATTRIBUTES, Internal)
            }
            Operation::RetireName { .. } => ("retire_name", since::RETIRED_NAMES, Internal),
            Operation::Replica(step) => ("replicate", step.level(), Internal),
            // The leader has asked every member whether it supports the new level.
            Operation::Raise { .. } => ("raise_level", FIRST_LEVEL, Internal),
        };
        Properties { action, level, class }
    }
}
