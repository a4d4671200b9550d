//! The messages of the `Watch` service.

use bytes::Bytes;
use prost::Message;

use super::{KeyValue, ResponseHeader};
use crate::etcd::encoding::json::messages;

messages! {
    /// A request on a watch stream. Exactly one field is set.
    #[derive(Clone, PartialEq, Message)]
    pub struct WatchRequest {
        #[prost(message, optional, tag = "1")]
        pub create_request: Option<WatchCreateRequest>,
        #[prost(message, optional, tag = "2")]
        pub cancel_request: Option<WatchCancelRequest>,
        #[prost(message, optional, tag = "3")]
        pub progress_request: Option<WatchProgressRequest>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct WatchCreateRequest {
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        pub range_end: Bytes,
        #[prost(int64, tag = "3")]
        pub start_revision: i64,
        #[prost(bool, tag = "4")]
        pub progress_notify: bool,
        /// NOPUT, NODELETE.
        #[prost(int32, repeated, tag = "5")]
        pub filters: Vec<i32>,
        #[prost(bool, tag = "6")]
        pub prev_kv: bool,
        #[prost(int64, tag = "7")]
        pub watch_id: i64,
        #[prost(bool, tag = "8")]
        pub fragment: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct WatchCancelRequest {
        #[prost(int64, tag = "1")]
        pub watch_id: i64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct WatchProgressRequest {}

    #[derive(Clone, PartialEq, Message)]
    pub struct WatchResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(int64, tag = "2")]
        pub watch_id: i64,
        #[prost(bool, tag = "3")]
        pub created: bool,
        #[prost(bool, tag = "4")]
        pub canceled: bool,
        #[prost(int64, tag = "5")]
        pub compact_revision: i64,
        #[prost(string, tag = "6")]
        pub cancel_reason: String,
        #[prost(bool, tag = "7")]
        pub fragment: bool,
        #[prost(message, repeated, tag = "11")]
        pub events: Vec<Event>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Event {
        /// PUT, DELETE.
        #[prost(int32, tag = "1")]
        pub r#type: i32,
        #[prost(message, optional, tag = "2")]
        pub kv: Option<KeyValue>,
        #[prost(message, optional, tag = "3")]
        pub prev_kv: Option<KeyValue>,
    }
}
