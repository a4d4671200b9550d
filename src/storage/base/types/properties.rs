//! What the layers above the state machine need to know about each [`Operation`], in one table.

use super::{Lifetime, Modification, OLDEST_LIVE_LEVEL, Operation, TxnPart};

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
    class: Class,
}

impl Operation {
    /// Returns whether clients may request this operation. All others are internal.
    #[inline]
    pub fn is_client_operation(&self) -> bool {
        self.properties().class != Class::Internal
    }

    /// Returns the total size of the client's keys and values in this operation.
    pub fn payload_bytes(&self) -> usize {
        if let Operation::LeaseKeepAliveBatch { ids } = self.unwrapped() {
            // An encoded id takes at most 9 bytes.
            9 * ids.len()
        } else if let Operation::RecordTokenUse { hashes } = self {
            size_of_val(&hashes[..])
        } else if let Operation::Replica(step) = self {
            step.payload_bytes()
        } else {
            self.plan().map_or(0, |plan| plan.payload_bytes())
        }
    }

    /// Returns the name of this operation in the request logs.
    pub fn action(&self) -> &'static str {
        self.properties().action
    }

    /// Returns whether this operation can grow the state permanently.
    pub fn grows_state(&self) -> bool {
        self.unwrapped().properties().class == Class::LeaseGrant
            // Deletes, which free space, wait for the rise to the oldest live level.
            || matches!(self, Operation::Raise { level } if *level > OLDEST_LIVE_LEVEL)
            || matches!(self, Operation::Replica(step) if step.adds())
            || self.plan().is_some_and(|plan| plan.has_put())
    }

    /// Borrows the client's operation without the authorization wrapper.
    pub fn unwrapped(&self) -> &Operation {
        if let Operation::Judged(authorized) = self { &authorized.operation } else { self }
    }

    /// Returns whether this operation only renews leases.
    pub fn is_renewal(&self) -> bool {
        matches!(
            self.unwrapped(),
            Operation::LeaseKeepAlive { .. } | Operation::LeaseKeepAliveBatch { .. }
        )
    }

    /// Returns whether an eventually consistent store ignores this operation. It replicates keys independently, which
    /// rules out transactions, leases and range deletes.
    pub fn needs_consensus(&self) -> bool {
        matches!(self.properties().class, Class::Keys | Class::LeaseGrant)
    }

    fn properties(&self) -> Properties {
        use Class::{IndependentKey, Internal, Keys, LeaseGrant, OtherRequest};
        let (action, class) = match self {
            Operation::Put { lifetime: Lifetime::Lease(_), .. } => ("put", Keys),
            Operation::Put { .. } => ("put", IndependentKey),
            Operation::PutKeepingExpiry { .. } => ("put", IndependentKey),
            Operation::Delete { .. } => ("delete", IndependentKey),
            Operation::DeleteRange { .. } => ("delete", Keys),
            Operation::DeleteRangeUpTo { .. } => ("delete", Keys),
            Operation::Modify { modification, .. } => match **modification {
                Modification::Add(_) => ("add", Keys),
                Modification::Touch { .. } => ("touch", Keys),
                Modification::Copy { is_rename: false, .. } => ("copy", Keys),
                Modification::Copy { is_rename: true, .. } => ("rename", Keys),
            },
            Operation::Txn(_) => ("txn", Keys),
            Operation::TxnKeepingExpiry { .. } => ("txn", Keys),
            Operation::ExtendedTxn(_) => ("txn", Keys),
            Operation::Nested(part) => match **part {
                TxnPart::Put { .. } => ("put", Keys),
                TxnPart::Delete { .. } => ("delete", Keys),
                TxnPart::Read { .. } | TxnPart::Txn(_) => ("txn", Keys),
            },
            Operation::LeaseGrant { .. } => ("grant_lease", LeaseGrant),
            Operation::LeaseGrantAs { .. } => ("grant_lease", LeaseGrant),
            Operation::LeaseKeepAlive { .. } => ("renew_lease", OtherRequest),
            Operation::LeaseKeepAliveBatch { .. } => ("renew_lease", OtherRequest),
            Operation::LeaseRevoke { .. } => ("revoke_lease", OtherRequest),
            Operation::Access(_) => ("change_access", OtherRequest),
            Operation::Compact { .. } => ("compact", OtherRequest),
            Operation::SetAlarm { .. } => ("set_alarm", OtherRequest),
            Operation::SetQuota { .. } => ("set_quota", OtherRequest),
            Operation::Judged(it) => (it.operation.action(), OtherRequest),
            Operation::Expire => ("expire", Internal),
            Operation::ExpireWithGrace { .. } => ("expire", Internal),
            Operation::Tick => ("tick", Internal),
            Operation::RewindLeaseClock { .. } => ("rewind_lease_clock", Internal),
            Operation::Retain(_) => ("retain", Internal),
            Operation::BoundHistory(_) => ("retain", Internal),
            Operation::ClockAhead { .. } => ("set_clock_offset", Internal),
            Operation::ClockStep { .. } => ("set_clock_offset", Internal),
            Operation::DecideRecovery { .. } => ("decide_recovery", Internal),
            Operation::RecordFork { .. } => ("record_fork", Internal),
            Operation::ClockBound { .. } => ("set_clock_offset", Internal),
            Operation::EtcdUrl { .. } => ("update_member", Internal),
            Operation::SetMemberAttribute { .. } => ("update_member", Internal),
            Operation::SetMemberQuota { .. } => ("update_member", Internal),
            Operation::RecordTokenUse { .. } => ("record_token_use", Internal),
            Operation::RetireName { .. } => ("retire_name", Internal),
            Operation::Replica(_) => ("replicate", Internal),
            Operation::Raise { .. } => ("raise_level", Internal),
        };
        Properties { action, class }
    }
}
