//! The messages of the `Cluster`, `Maintenance` and `Health` services.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;
use crate::etcd::encoding::json::messages;

messages! {
    #[derive(Clone, PartialEq, Message)]
    pub struct Member {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(string, tag = "2")]
        pub name: String,
        #[prost(string, repeated, tag = "3")]
        pub peer_urls: Vec<String>,
        #[prost(string, repeated, tag = "4")]
        pub client_urls: Vec<String>,
        #[prost(bool, tag = "5")]
        pub is_learner: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberListRequest {
        #[prost(bool, tag = "1")]
        pub linearizable: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberListResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        pub members: Vec<Member>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberAddRequest {
        #[prost(string, repeated, tag = "1")]
        pub peer_urls: Vec<String>,
        #[prost(bool, tag = "2")]
        pub is_learner: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberAddResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, optional, tag = "2")]
        pub member: Option<Member>,
        #[prost(message, repeated, tag = "3")]
        pub members: Vec<Member>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberRemoveRequest {
        #[prost(uint64, tag = "1")]
        pub id: u64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberPromoteRequest {
        #[prost(uint64, tag = "1")]
        pub id: u64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MemberUpdateRequest {
        #[prost(uint64, tag = "1")]
        pub id: u64,
        #[prost(string, repeated, tag = "2")]
        pub peer_urls: Vec<String>,
    }

    /// The response to `MemberRemove`, `MemberPromote` and `MemberUpdate`.
    #[derive(Clone, PartialEq, Message)]
    pub struct MembersResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        pub members: Vec<Member>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct StatusRequest {}

    #[derive(Clone, PartialEq, Message)]
    pub struct StatusResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(string, tag = "2")]
        pub version: String,
        #[prost(int64, tag = "3")]
        pub db_size: i64,
        #[prost(uint64, tag = "4")]
        pub leader: u64,
        #[prost(uint64, tag = "5")]
        pub raft_index: u64,
        #[prost(uint64, tag = "6")]
        pub raft_term: u64,
        #[prost(uint64, tag = "7")]
        pub raft_applied_index: u64,
        #[prost(string, repeated, tag = "8")]
        pub errors: Vec<String>,
        #[prost(int64, tag = "9")]
        pub db_size_in_use: i64,
        #[prost(bool, tag = "10")]
        pub is_learner: bool,
        #[prost(string, tag = "11")]
        pub storage_version: String,
        #[prost(int64, tag = "12")]
        pub db_size_quota: i64,
        #[prost(message, optional, tag = "13")]
        pub downgrade_info: Option<DowngradeInfo>,
    }

    /// Empty, which means that no downgrade is in progress.
    #[derive(Clone, PartialEq, Message)]
    pub struct DowngradeInfo {}

    #[derive(Clone, PartialEq, Message)]
    pub struct AlarmRequest {
        /// GET, ACTIVATE, DEACTIVATE.
        #[prost(int32, tag = "1")]
        pub action: i32,
        #[prost(uint64, tag = "2")]
        pub member_id: u64,
        /// NONE, NOSPACE, CORRUPT.
        #[prost(int32, tag = "3")]
        pub alarm: i32,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AlarmMember {
        #[prost(uint64, tag = "1")]
        pub member_id: u64,
        #[prost(int32, tag = "2")]
        pub alarm: i32,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct AlarmResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        pub alarms: Vec<AlarmMember>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct HashRequest {}

    #[derive(Clone, PartialEq, Message)]
    pub struct HashResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(uint32, tag = "2")]
        pub hash: u32,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct HashKvRequest {
        #[prost(int64, tag = "1")]
        pub revision: i64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct HashKvResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(uint32, tag = "2")]
        pub hash: u32,
        #[prost(int64, tag = "3")]
        pub compact_revision: i64,
        #[prost(int64, tag = "4")]
        pub hash_revision: i64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct SnapshotRequest {}

    #[derive(Clone, PartialEq, Message)]
    pub struct SnapshotResponse {
        /// The bytes of the file that remain after this chunk.
        #[prost(uint64, tag = "2")]
        pub remaining_bytes: u64,
        #[prost(bytes = "bytes", tag = "3")]
        pub blob: Bytes,
        #[prost(string, tag = "4")]
        pub version: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct DefragmentRequest {}

    /// An empty response. As in etcd, neither this nor `MoveLeaderResponse` has a header.
    #[derive(Clone, PartialEq, Message)]
    pub struct DefragmentResponse {}

    #[derive(Clone, PartialEq, Message)]
    pub struct MoveLeaderRequest {
        #[prost(uint64, tag = "1")]
        pub target_id: u64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct MoveLeaderResponse {}

    /// The request of the standard gRPC health service, `grpc.health.v1`.
    #[derive(Clone, PartialEq, Message)]
    pub struct HealthCheckRequest {
        #[prost(string, tag = "1")]
        pub service: String,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct HealthCheckResponse {
        /// UNKNOWN, SERVING, NOT_SERVING.
        #[prost(int32, tag = "1")]
        pub status: i32,
    }
}
