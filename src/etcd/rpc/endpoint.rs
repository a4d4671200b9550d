//! The endpoints of the etcd API, with their paths, required permissions and timeouts.

use std::time::Duration;

use http::Version;

use super::gateway;
use crate::api::top::Top;
use crate::etcd::Policy;
use crate::frontend::access_control::{RequiredPermission, passwords};
use crate::frontend::eventual::{Claim, NO_LEADER, NO_TXNS_OR_LEASES, Need};
use crate::frontend::options::Options;
use crate::metrics::MethodKind;

/// The timeout of calls that may scan the whole store. That takes hours for a terabyte, so in effect only the client's deadline applies.
const FULL_SCAN_TIMEOUT: Duration = Duration::from_hours(720);

/// An endpoint, its gRPC method (also its label in metrics and logs), its path in the JSON gateway (empty if it has
/// none), and its required permission.
type Row = (Endpoint, &'static str, &'static str, RequiredPermission);

/// Declares the endpoint and the [`Row`] of each gRPC method.
macro_rules! calls {
    ($($name:ident($method:literal, $path:literal, $permission:ident),)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Endpoint {
            $($name,)*
            Metrics,
            ClusterHealth,
            ClusterTop,
            /// A plain HTTP request that is not an RPC.
            Plain,
            Unknown,
        }

        const CALLS: &[Row] = &[$((Endpoint::$name, $method, $path, RequiredPermission::$permission),)*];
    };
}

calls! {
    Range("/etcdserverpb.KV/Range", "kv/range", Keys),
    RangeStream("/etcdserverpb.KV/RangeStream", "", Keys),
    Put("/etcdserverpb.KV/Put", "kv/put", Keys),
    DeleteRange("/etcdserverpb.KV/DeleteRange", "kv/deleterange", Keys),
    Txn("/etcdserverpb.KV/Txn", "kv/txn", Keys),
    Compact("/etcdserverpb.KV/Compact", "kv/compaction", Operate),
    Watch("/etcdserverpb.Watch/Watch", "watch", Keys),
    LeaseGrant("/etcdserverpb.Lease/LeaseGrant", "lease/grant", Keys),
    LeaseRevoke("/etcdserverpb.Lease/LeaseRevoke", "lease/revoke", Keys),
    LeaseKeepAlive("/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", Keys),
    LeaseTimeToLive("/etcdserverpb.Lease/LeaseTimeToLive", "lease/timetolive", Keys),
    LeaseLeases("/etcdserverpb.Lease/LeaseLeases", "lease/leases", Keys),
    Lock("/v3lockpb.Lock/Lock", "lock/lock", Keys),
    Unlock("/v3lockpb.Lock/Unlock", "lock/unlock", Keys),
    Campaign("/v3electionpb.Election/Campaign", "election/campaign", Keys),
    Proclaim("/v3electionpb.Election/Proclaim", "election/proclaim", Keys),
    Leader("/v3electionpb.Election/Leader", "election/leader", Keys),
    Observe("/v3electionpb.Election/Observe", "election/observe", Keys),
    Resign("/v3electionpb.Election/Resign", "election/resign", Keys),
    MemberList("/etcdserverpb.Cluster/MemberList", "cluster/member/list", Login),
    MemberAdd("/etcdserverpb.Cluster/MemberAdd", "cluster/member/add", Operate),
    MemberRemove("/etcdserverpb.Cluster/MemberRemove", "cluster/member/remove", Operate),
    MemberPromote("/etcdserverpb.Cluster/MemberPromote", "cluster/member/promote", Operate),
    MemberUpdate("/etcdserverpb.Cluster/MemberUpdate", "cluster/member/update", Operate),
    Status("/etcdserverpb.Maintenance/Status", "maintenance/status", Login),
    Alarm("/etcdserverpb.Maintenance/Alarm", "maintenance/alarm", Login),
    Hash("/etcdserverpb.Maintenance/Hash", "maintenance/hash", Operate),
    HashKv("/etcdserverpb.Maintenance/HashKV", "maintenance/hashkv", Operate),
    Snapshot("/etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot", Backup),
    MoveLeader("/etcdserverpb.Maintenance/MoveLeader", "maintenance/transfer-leadership", Operate),
    Defragment("/etcdserverpb.Maintenance/Defragment", "maintenance/defragment", Operate),
    Authenticate("/etcdserverpb.Auth/Authenticate", "auth/authenticate", Nothing),
    AuthEnable("/etcdserverpb.Auth/AuthEnable", "auth/enable", Admin),
    AuthDisable("/etcdserverpb.Auth/AuthDisable", "auth/disable", Admin),
    AuthStatus("/etcdserverpb.Auth/AuthStatus", "auth/status", Admin),
    UserAdd("/etcdserverpb.Auth/UserAdd", "auth/user/add", Admin),
    UserGet("/etcdserverpb.Auth/UserGet", "auth/user/get", Login),
    UserList("/etcdserverpb.Auth/UserList", "auth/user/list", Admin),
    UserDelete("/etcdserverpb.Auth/UserDelete", "auth/user/delete", Admin),
    UserChangePassword("/etcdserverpb.Auth/UserChangePassword", "auth/user/changepw", Admin),
    UserGrantRole("/etcdserverpb.Auth/UserGrantRole", "auth/user/grant", Admin),
    UserRevokeRole("/etcdserverpb.Auth/UserRevokeRole", "auth/user/revoke", Admin),
    RoleAdd("/etcdserverpb.Auth/RoleAdd", "auth/role/add", Admin),
    RoleGet("/etcdserverpb.Auth/RoleGet", "auth/role/get", Login),
    RoleList("/etcdserverpb.Auth/RoleList", "auth/role/list", Admin),
    RoleDelete("/etcdserverpb.Auth/RoleDelete", "auth/role/delete", Admin),
    RoleGrantPermission("/etcdserverpb.Auth/RoleGrantPermission", "auth/role/grant", Admin),
    RoleRevokePermission("/etcdserverpb.Auth/RoleRevokePermission", "auth/role/revoke", Admin),
    Health("/grpc.health.v1.Health/Check", "", Nothing),
    HealthWatch("/grpc.health.v1.Health/Watch", "", Nothing),
}

/// Returns the path and the kind of every gRPC method.
pub(crate) fn grpc_methods() -> impl Iterator<Item = (&'static str, MethodKind)> {
    CALLS.iter().map(|&(endpoint, path, ..)| (path, endpoint.kind()))
}

impl Endpoint {
    fn kind(self) -> MethodKind {
        use Endpoint::*;
        match self {
            Watch | LeaseKeepAlive => MethodKind::BidiStream,
            RangeStream | Observe | Snapshot | HealthWatch => MethodKind::ServerStream,
            _ => MethodKind::Unary,
        }
    }

    pub(crate) fn is_streaming(self) -> bool {
        !matches!(self.kind(), MethodKind::Unary)
    }

    /// Returns what the call needs of a KVS node. The match has no `_` arm, so that a new endpoint must be decided.
    pub(crate) fn need(self) -> Need {
        use Endpoint::*;
        match self {
            Range | RangeStream | Txn | Snapshot | Hash | HashKv => Need::Claim(Claim::AllKeys),
            Put => Need::Claim(Claim::Write),
            DeleteRange => Need::Update,
            LeaseGrant | LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive | LeaseLeases | Lock
            | Unlock | Campaign | Proclaim | Leader | Observe | Resign => {
                Need::Consensus(NO_TXNS_OR_LEASES)
            }
            MemberAdd | MemberRemove | MemberPromote | MemberUpdate | MoveLeader => {
                Need::Consensus(NO_LEADER)
            }
            // The front end decides on each change of the access rules.
            Authenticate | AuthEnable | AuthDisable | AuthStatus | UserAdd | UserGet | UserList
            | UserDelete | UserChangePassword | UserGrantRole | UserRevokeRole | RoleAdd
            | RoleGet | RoleList | RoleDelete | RoleGrantPermission | RoleRevokePermission => {
                Need::Nothing
            }
            Watch | Compact | MemberList | Status | Alarm | Defragment | Health | HealthWatch
            | Metrics | ClusterHealth | ClusterTop | Plain | Unknown => Need::Nothing,
        }
    }

    pub(crate) fn from_path(version: Version, path: &str) -> Endpoint {
        let or_unknown = |row: Option<&Row>| row.map_or(Endpoint::Unknown, |row| row.0);
        if let Some(subpath) = gateway::strip_path_prefix(path) {
            // Most lease calls have a second path, below `kv/`.
            let lease = subpath.strip_prefix("kv/").filter(|rest| rest.starts_with("lease/"));
            let subpath = lease.unwrap_or(subpath);
            return or_unknown(
                CALLS
                    .iter()
                    .find(|(_, _, candidate, _)| !subpath.is_empty() && *candidate == subpath),
            );
        }
        match path {
            "/metrics" | "/debug/vars" => Endpoint::Metrics,
            "/cluster/health" => Endpoint::ClusterHealth,
            "/cluster/top" => Endpoint::ClusterTop,
            "/version" | "/health" | "/livez" | "/readyz" => Endpoint::Plain,
            // These paths must not be treated as unknown gRPC methods. That error has the HTTP status 200, which a
            // probe would take for success.
            _ if path.starts_with("/livez/") || path.starts_with("/readyz/") => Endpoint::Plain,
            _ if version != Version::HTTP_2 => Endpoint::Plain,
            _ => or_unknown(CALLS.iter().find(|(_, candidate, ..)| *candidate == path)),
        }
    }

    fn row(self) -> &'static Row {
        match self {
            Endpoint::Metrics => &(Endpoint::Metrics, "/metrics", "", RequiredPermission::Monitor),
            Endpoint::ClusterHealth => {
                &(Endpoint::ClusterHealth, "/cluster/health", "", RequiredPermission::Monitor)
            }
            Endpoint::ClusterTop => {
                &(Endpoint::ClusterTop, "/cluster/top", "", RequiredPermission::Admin)
            }
            Endpoint::Plain => &(Endpoint::Plain, "/health", "", RequiredPermission::Nothing),
            endpoint => CALLS
                .iter()
                .find(|(candidate, ..)| *candidate == endpoint)
                // An unknown endpoint needs no permission, since it always fails.
                .unwrap_or(&(Endpoint::Unknown, "none", "", RequiredPermission::Nothing)),
        }
    }

    /// Returns the name for metrics and logs.
    pub(crate) fn label(self) -> &'static str {
        self.row().1
    }

    pub(crate) fn required_permission(self, policy: &Policy) -> RequiredPermission {
        if self == Endpoint::AuthStatus && policy.is_etcd_mode {
            return RequiredPermission::Nothing;
        }
        self.row().3
    }

    /// Returns whether a node that has just started must catch up first. Every response of etcd's services has a revision,
    /// and clients rely on a member's revision never falling.
    pub(crate) fn needs_current_state(self) -> bool {
        use Endpoint::*;
        !(self.is_plain_http() || matches!(self, Authenticate | Health | HealthWatch | Unknown))
    }

    /// Returns whether the endpoint is neither a gRPC method nor its form in the JSON gateway.
    pub(crate) fn is_plain_http(self) -> bool {
        use Endpoint::*;
        matches!(self, Metrics | ClusterHealth | ClusterTop | Plain)
    }

    /// Returns whether this is a probe or a request of monitoring, which is served beyond the limit on connections.
    pub(crate) fn is_diagnostic(self) -> bool {
        matches!(
            self,
            Endpoint::Plain | Endpoint::Health | Endpoint::Metrics | Endpoint::ClusterHealth
        )
    }

    /// Returns whether the call belongs to the `Auth` service, which includes logins.
    pub(crate) fn is_auth_call(self) -> bool {
        self.label().starts_with("/etcdserverpb.Auth/")
    }

    /// Returns whether the call waits for other clients, and therefore has no deadline.
    pub(crate) fn waits_for_other_clients(self) -> bool {
        matches!(self, Endpoint::Lock | Endpoint::Campaign | Endpoint::Observe)
    }

    /// Returns the maximum duration of a call, which caps the client's timeout.
    pub(crate) fn max_timeout(self, options: &Options) -> Duration {
        match self {
            Endpoint::MemberAdd
            | Endpoint::MemberRemove
            | Endpoint::MemberPromote
            | Endpoint::MoveLeader => options.join_timeout,
            Endpoint::Compact
            | Endpoint::Defragment
            | Endpoint::Hash
            | Endpoint::HashKv
            | Endpoint::RangeStream
            | Endpoint::Snapshot => FULL_SCAN_TIMEOUT,
            Endpoint::ClusterTop => 2 * Top::MAX_DURATION,
            Endpoint::Authenticate => passwords::MAX_WAIT + options.timeouts.write,
            _ => options.timeouts.request.max(options.timeouts.write),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_found_by_grpc_method_and_gateway_path() {
        for (endpoint, name, subpath, _) in CALLS {
            assert_eq!(Endpoint::from_path(Version::HTTP_2, name), *endpoint);
            assert_eq!(endpoint.label(), *name);
            if !subpath.is_empty() {
                assert_eq!(
                    Endpoint::from_path(Version::HTTP_11, &format!("/v3/{subpath}")),
                    *endpoint
                );
            }
        }
        let endpoint_at = |path| Endpoint::from_path(Version::HTTP_11, path);
        assert_eq!(endpoint_at("/v3beta/kv/lease/revoke"), Endpoint::LeaseRevoke);
        assert_eq!(
            [endpoint_at("/v3/"), endpoint_at("/v3/kv"), endpoint_at("/v3/lease/range")],
            [Endpoint::Unknown; 3]
        );
        assert_eq!([endpoint_at("/"), endpoint_at("/etcdserverpb.KV/Range")], [Endpoint::Plain; 2]);
    }
}
