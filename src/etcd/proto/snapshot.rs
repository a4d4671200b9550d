//! The response of `Snapshot` as the server sends it. The public message of the same name is released without `version`.

use bytes::Bytes;
use prost::Message;

use crate::etcd::encoding::json::messages;

messages! {
    #[derive(Clone, PartialEq, Message)]
    pub struct SnapshotResponse {
        #[prost(uint64, tag = "2")]
        pub remaining_bytes: u64,
        #[prost(bytes = "bytes", tag = "3")]
        pub blob: Bytes,
        #[prost(string, tag = "4")]
        pub version: String,
    }
}
