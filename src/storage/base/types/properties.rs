//! What the layers above the state machine need to know about each [`Operation`], in one table.

use super::{FIRST_LEVEL, Level, Lifetime, Modification, Operation, TxnPart};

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

    /// Returns the protocol level that this operation requires. Members at a lower level cannot decode it.
    pub fn level(&self) -> Level {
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
            || matches!(self, Operation::Raise { .. })
            || matches!(self, Operation::Replica(step) if step.adds())
            || self.plan().is_some_and(|plan| plan.has_put())
    }

    /// Borrows the client's operation without the authorization wrapper.
    #[doc(hidden)]
    pub fn unwrapped(&self) -> &Operation {
        if let Operation::Judged(authorized) = self { &authorized.operation } else { self }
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
            Operation::Put { lifetime: Lifetime::Lease(_), .. } => ("put", 6, Keys),
            Operation::Put { .. } => ("put", 6, IndependentKey),
            Operation::PutKeepingExpiry { .. } => ("put", 10, IndependentKey),
            Operation::Delete { .. } => ("delete", 6, IndependentKey),
            Operation::DeleteRange { .. } => ("delete", 6, Keys),
            Operation::DeleteRangeUpTo { .. } => ("delete", 10, Keys),
            Operation::Modify { modification, .. } => match **modification {
                Modification::Add(_) => ("add", 10, Keys),
                Modification::Touch { .. } => ("touch", 10, Keys),
                Modification::Copy { is_rename: false, .. } => ("copy", 10, Keys),
                Modification::Copy { is_rename: true, .. } => ("rename", 10, Keys),
            },
            Operation::Txn(_) => ("txn", 6, Keys),
            Operation::TxnKeepingExpiry { .. } | Operation::ExtendedTxn(_) => ("txn", 10, Keys),
            Operation::Nested(part) => match **part {
                TxnPart::Put { .. } => ("put", 7, Keys),
                TxnPart::Delete { .. } => ("delete", 7, Keys),
                TxnPart::Read { .. } | TxnPart::Txn(_) => ("txn", 7, Keys),
            },
            Operation::LeaseGrant { .. } => ("grant_lease", 6, LeaseGrant),
            Operation::LeaseGrantAs { .. } => ("grant_lease", 7, LeaseGrant),
            Operation::LeaseKeepAlive { .. } => ("renew_lease", 6, OtherRequest),
            Operation::LeaseKeepAliveBatch { .. } => ("renew_lease", 8, OtherRequest),
            Operation::LeaseRevoke { .. } => ("revoke_lease", 6, OtherRequest),
            Operation::Access(change) => ("change_access", change.level(), OtherRequest),
            Operation::Compact { .. } => ("compact", 7, OtherRequest),
            Operation::SetAlarm { .. } => ("set_alarm", 7, OtherRequest),
            Operation::Judged(it) => (it.operation.action(), it.operation.level(), OtherRequest),
            Operation::Expire => ("expire", 6, Internal),
            Operation::ExpireWithGrace { .. } => ("expire", 9, Internal),
            Operation::Tick => ("tick", 8, Internal),
            Operation::RewindLeaseClock { .. } => ("rewind_lease_clock", 9, Internal),
            Operation::Retain(_) => ("retain", 6, Internal),
            Operation::BoundHistory(_) => ("retain", 8, Internal),
            Operation::ClockAhead { .. } => ("set_clock_offset", 7, Internal),
            Operation::ClockStep { .. } => ("set_clock_offset", 10, Internal),
            Operation::EtcdUrl { .. } => ("update_member", 7, Internal),
            Operation::SetMemberAttribute { .. } => ("update_member", 10, Internal),
            Operation::RetireName { .. } => ("retire_name", 10, Internal),
            Operation::Replica(step) => ("replicate", step.level(), Internal),
            // The leader has asked every member whether it supports the new level.
            Operation::Raise { .. } => ("raise_level", FIRST_LEVEL, Internal),
        };
        Properties { action, level, class }
    }
}
