//! The messages of the `KV` service.

use bytes::Bytes;
use prost::Message;

use super::ResponseHeader;
use crate::etcd::encoding::json::{fields, messages};
pub use conure_node::actors::messages::KeyValue;

fields!(KeyValue { key, create_revision, mod_revision, version, value, lease });

messages! {
    #[derive(Clone, PartialEq, Message)]
    pub struct RangeRequest {
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        pub range_end: Bytes,
        #[prost(int64, tag = "3")]
        pub limit: i64,
        #[prost(int64, tag = "4")]
        pub revision: i64,
        /// NONE, ASCEND, DESCEND.
        #[prost(int32, tag = "5")]
        pub sort_order: i32,
        /// KEY, VERSION, CREATE, MOD, VALUE.
        #[prost(int32, tag = "6")]
        pub sort_target: i32,
        #[prost(bool, tag = "7")]
        pub serializable: bool,
        #[prost(bool, tag = "8")]
        pub keys_only: bool,
        #[prost(bool, tag = "9")]
        pub count_only: bool,
        #[prost(int64, tag = "10")]
        pub min_mod_revision: i64,
        #[prost(int64, tag = "11")]
        pub max_mod_revision: i64,
        #[prost(int64, tag = "12")]
        pub min_create_revision: i64,
        #[prost(int64, tag = "13")]
        pub max_create_revision: i64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct RangeResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        pub kvs: Vec<KeyValue>,
        #[prost(bool, tag = "3")]
        pub more: bool,
        #[prost(int64, tag = "4")]
        pub count: i64,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct RangeStreamResponse {
        #[prost(message, optional, tag = "1")]
        pub range_response: Option<RangeResponse>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct PutRequest {
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        pub value: Bytes,
        #[prost(int64, tag = "3")]
        pub lease: i64,
        #[prost(bool, tag = "4")]
        pub prev_kv: bool,
        #[prost(bool, tag = "5")]
        pub ignore_value: bool,
        #[prost(bool, tag = "6")]
        pub ignore_lease: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct PutResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(message, optional, tag = "2")]
        pub prev_kv: Option<KeyValue>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct DeleteRangeRequest {
        #[prost(bytes = "bytes", tag = "1")]
        pub key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        pub range_end: Bytes,
        #[prost(bool, tag = "3")]
        pub prev_kv: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct DeleteRangeResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(int64, tag = "2")]
        pub deleted: i64,
        #[prost(message, repeated, tag = "3")]
        pub prev_kvs: Vec<KeyValue>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct TxnRequest {
        #[prost(message, repeated, tag = "1")]
        pub compare: Vec<Compare>,
        #[prost(message, repeated, tag = "2")]
        pub success: Vec<RequestOp>,
        #[prost(message, repeated, tag = "3")]
        pub failure: Vec<RequestOp>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct TxnResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
        #[prost(bool, tag = "2")]
        pub succeeded: bool,
        #[prost(message, repeated, tag = "3")]
        pub responses: Vec<ResponseOp>,
    }

    /// An operation of a transaction. Exactly one field is set.
    #[derive(Clone, PartialEq, Message)]
    pub struct RequestOp {
        #[prost(message, optional, tag = "1")]
        pub request_range: Option<RangeRequest>,
        #[prost(message, optional, tag = "2")]
        pub request_put: Option<PutRequest>,
        #[prost(message, optional, tag = "3")]
        pub request_delete_range: Option<DeleteRangeRequest>,
        #[prost(message, optional, tag = "4")]
        pub request_txn: Option<TxnRequest>,
    }

    /// The result of an operation of a transaction. Exactly one field is set.
    #[derive(Clone, PartialEq, Message)]
    pub struct ResponseOp {
        #[prost(message, optional, tag = "1")]
        pub response_range: Option<RangeResponse>,
        #[prost(message, optional, tag = "2")]
        pub response_put: Option<PutResponse>,
        #[prost(message, optional, tag = "3")]
        pub response_delete_range: Option<DeleteRangeResponse>,
        #[prost(message, optional, tag = "4")]
        pub response_txn: Option<TxnResponse>,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct Compare {
        /// EQUAL, GREATER, LESS, NOT_EQUAL.
        #[prost(int32, tag = "1")]
        pub result: i32,
        /// VERSION, CREATE, MOD, VALUE, LEASE. Selects which of the five optional fields is the operand.
        #[prost(int32, tag = "2")]
        pub target: i32,
        #[prost(bytes = "bytes", tag = "3")]
        pub key: Bytes,
        #[prost(int64, optional, tag = "4")]
        pub version: Option<i64>,
        #[prost(int64, optional, tag = "5")]
        pub create_revision: Option<i64>,
        #[prost(int64, optional, tag = "6")]
        pub mod_revision: Option<i64>,
        #[prost(bytes = "bytes", optional, tag = "7")]
        pub value: Option<Bytes>,
        #[prost(int64, optional, tag = "8")]
        pub lease: Option<i64>,
        #[prost(bytes = "bytes", tag = "64")]
        pub range_end: Bytes,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct CompactionRequest {
        #[prost(int64, tag = "1")]
        pub revision: i64,
        #[prost(bool, tag = "2")]
        pub physical: bool,
    }

    #[derive(Clone, PartialEq, Message)]
    pub struct CompactionResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<ResponseHeader>,
    }
}
