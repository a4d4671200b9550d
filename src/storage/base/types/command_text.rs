//! Describes a command in one line, without its values.

use std::fmt;

use super::{Command, ExtendedTxn, Modification, Operation};

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.operation {
            Operation::Put { key, value, .. } | Operation::PutKeepingExpiry { key, value, .. } => {
                write!(f, "put {key} ({} bytes)", value.len())
            }
            Operation::Delete { key, .. } => write!(f, "delete {key}"),
            Operation::Modify { key, modification, .. } => match &**modification {
                Modification::Add(_) => write!(f, "add to {key}"),
                Modification::Touch { ttl_ms } => {
                    write!(f, "touch {key} with a TTL of {ttl_ms} ms")
                }
                Modification::Copy { to, is_rename: false, .. } => write!(f, "copy {key} to {to}"),
                Modification::Copy { to, is_rename: true, .. } => write!(f, "rename {key} to {to}"),
            },
            Operation::Expire => write!(f, "expire"),
            Operation::Retain(retention) => write!(f, "retain {retention:?}"),
            Operation::BoundHistory(bounds) => write!(f, "set {bounds:?}"),
            Operation::LeaseGrant { ttl_ms } => {
                write!(f, "grant a lease with a TTL of {ttl_ms} ms")
            }
            Operation::LeaseGrantAs { id, ttl_ms } => {
                write!(f, "grant lease {id} with a TTL of {ttl_ms} ms")
            }
            Operation::LeaseKeepAlive { id } => write!(f, "renew lease {id}"),
            Operation::LeaseRevoke { id } => write!(f, "revoke lease {id}"),
            Operation::LeaseKeepAliveBatch { ids } => write!(f, "renew {} leases", ids.len()),
            Operation::ExpireWithGrace { grace_ms } => {
                write!(f, "expire, with a grace period of {grace_ms} ms for leases")
            }
            Operation::RewindLeaseClock { lease_ms } => {
                write!(f, "rewind the lease clock to {lease_ms} ms")
            }
            Operation::RetireName { name } => write!(f, "retire the member name {name}"),
            Operation::SetMemberAttribute { node_id, attribute } => {
                write!(f, "set {attribute:?} of member {node_id:016x}")
            }
            Operation::SetMemberQuota { node_id, bytes } => {
                write!(f, "set the quota of member {node_id:016x} to {bytes} bytes")
            }
            Operation::SetQuota { prefix, limits } => {
                let verb = if limits.is_some() { "set" } else { "remove" };
                write!(f, "{verb} the quota of {}", prefix.escape_ascii())
            }
            Operation::RecordTokenUse { hashes } => {
                write!(f, "record the use of {} tokens", hashes.len())
            }
            Operation::Tick => write!(f, "advance the lease clock"),
            Operation::Raise { level } => write!(f, "raise the protocol level to {level}"),
            Operation::ClockAhead { ms } => write!(f, "record that the log clock is {ms} ms ahead"),
            Operation::RecordFork { unix_ms } => write!(f, "record a fork before {unix_ms} ms"),
            Operation::DecideRecovery { is_successor: true } => {
                f.write_str("replace the old cluster")
            }
            Operation::DecideRecovery { is_successor: false } => {
                f.write_str("serve as a rehearsal")
            }
            Operation::ClockBound { ahead_ms: Some(ms) } => {
                write!(f, "record that the log clock is at least {ms} ms ahead")
            }
            Operation::ClockBound { ahead_ms: None } => {
                write!(f, "record that the wall clocks agree again")
            }
            Operation::ClockStep { step_ms, .. } => {
                write!(f, "record a wall clock step of {step_ms} ms")
            }
            Operation::Replica(step) => {
                write!(f, "replication step ({} bytes)", step.payload_bytes())
            }
            Operation::Access(_) => write!(f, "change users or roles"),
            Operation::Judged(authorized) => {
                write!(f, "operation by user {}", authorized.caller.user)
            }
            Operation::Nested(part) => write!(f, "transaction ({} bytes)", part.payload_bytes()),
            Operation::Compact { revision } => {
                write!(f, "compact the history before revision {revision}")
            }
            Operation::EtcdUrl { node_id, url } => {
                let url = url.as_deref().unwrap_or("none");
                write!(f, "set the etcd API URL of {node_id:016x} to {url}")
            }
            Operation::SetAlarm { alarm, is_on: true } => write!(f, "set {alarm:?}"),
            Operation::SetAlarm { alarm, is_on: false } => write!(f, "clear {alarm:?}"),
            Operation::Txn(txn)
            | Operation::TxnKeepingExpiry { txn, .. }
            | Operation::ExtendedTxn(ExtendedTxn { txn, .. }) => {
                write!(f, "transaction ({} operations)", txn.operations().count())
            }
            Operation::DeleteRangeUpTo { range, limit } => {
                write!(f, "delete up to {limit} keys of {} ..", range.start.escape_ascii())?;
                range.end.iter().try_for_each(|end| write!(f, " {}", end.escape_ascii()))
            }
            Operation::DeleteRange { range } => {
                write!(f, "delete {} ..", range.start.escape_ascii())?;
                range.end.iter().try_for_each(|end| write!(f, " {}", end.escape_ascii()))
            }
        }
    }
}
