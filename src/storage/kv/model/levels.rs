//! The protocol level that introduced each operation, so that a random log has only those of its level.

use crate::types::{
    AccessChange, AccountChange, Level, Operation, TokenKind, TxnPart, is_node_name,
};

/// Returns the first level whose logs can contain an operation that the generator produces.
pub(super) fn first_level(operation: &Operation) -> Level {
    match operation {
        Operation::Judged(authorized) => first_level(&authorized.operation),
        Operation::Access(change) => first_level_of_change(change),
        Operation::Nested(part)
            if part.has(|it| matches!(it, TxnPart::Delete { .. })) && part.writes_twice() =>
        {
            13
        }
        Operation::RecordFork { .. }
        | Operation::SetQuota { .. }
        | Operation::SetMemberQuota { .. }
        | Operation::RecordTokenUse { .. } => 14,
        Operation::DecideRecovery { .. } => 13,
        Operation::ClockBound { .. } => 12,
        Operation::PutKeepingExpiry { .. }
        | Operation::DeleteRangeUpTo { .. }
        | Operation::Modify { .. }
        | Operation::TxnKeepingExpiry { .. }
        | Operation::ExtendedTxn(_)
        | Operation::ClockStep { .. }
        | Operation::SetMemberAttribute { .. }
        | Operation::RetireName { .. } => 10,
        Operation::ExpireWithGrace { .. } | Operation::RewindLeaseClock { .. } => 9,
        Operation::LeaseKeepAliveBatch { .. } | Operation::Tick | Operation::BoundHistory(_) => 8,
        Operation::Nested(_)
        | Operation::LeaseGrantAs { .. }
        | Operation::Compact { .. }
        | Operation::SetAlarm { .. }
        | Operation::ClockAhead { .. }
        | Operation::EtcdUrl { .. } => 7,
        Operation::Put { .. }
        | Operation::Delete { .. }
        | Operation::DeleteRange { .. }
        | Operation::Txn(_)
        | Operation::LeaseGrant { .. }
        | Operation::LeaseKeepAlive { .. }
        | Operation::LeaseRevoke { .. }
        | Operation::Expire
        | Operation::Retain(_)
        | Operation::Replica(_)
        | Operation::Raise { .. } => 6,
    }
}

fn first_level_of_change(change: &AccessChange) -> Level {
    match change {
        AccessChange::AddToken { hash, .. } if TokenKind::from_key(hash) != TokenKind::Stored => 8,
        AccessChange::AddLabeledToken { .. } => 14,
        AccessChange::ExtendTokens(_) => 11,
        AccessChange::SetUser { name, .. }
        | AccessChange::SetRole { name, .. }
        | AccessChange::Account(
            AccountChange::AddUser { user: name, .. } | AccountChange::AddRole { role: name },
        ) if !is_node_name(name) => 11,
        _ => 7,
    }
}
