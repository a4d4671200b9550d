//! The response of `Status` as the server sends it, with the fields of etcd 3.6. The public message of the same name is
//! released without them, and decodes this one.

use prost::Message;

use super::ResponseHeader;
use crate::etcd::encoding::json::messages;

messages! {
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
}
