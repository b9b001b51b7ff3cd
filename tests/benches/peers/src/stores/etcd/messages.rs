//! The messages and fields of `etcdserverpb` that the benchmark needs.

use bytes::Bytes;

/// Makes a [`Compare`] test the key's `mod_revision`. The default operator is equality.
pub(super) const TARGET_MOD: i32 = 2;

#[derive(prost::Message)]
pub(super) struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    pub(super) member_id: u64,
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

#[derive(prost::Message)]
pub(super) struct StatusResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(uint64, tag = "4")]
    pub(super) leader: u64,
}

#[derive(prost::Message)]
pub(super) struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
}

#[derive(prost::Message)]
pub(super) struct PutResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
}

#[derive(prost::Message)]
pub(super) struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
}

#[derive(prost::Message)]
pub(super) struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) kvs: Vec<KeyValue>,
}

#[derive(prost::Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "3")]
    pub(super) mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) value: Bytes,
}

#[derive(prost::Message)]
pub(super) struct Compare {
    #[prost(int32, tag = "2")]
    pub(super) target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) key: Bytes,
    #[prost(int64, tag = "6")]
    pub(super) mod_revision: i64,
}

#[derive(prost::Message)]
pub(super) struct RequestOp {
    #[prost(message, optional, tag = "1")]
    pub(super) request_range: Option<RangeRequest>,
    #[prost(message, optional, tag = "2")]
    pub(super) request_put: Option<PutRequest>,
}

impl RequestOp {
    pub(super) fn put(request: PutRequest) -> RequestOp {
        RequestOp { request_range: None, request_put: Some(request) }
    }
}

#[derive(prost::Message)]
pub(super) struct ResponseOp {
    #[prost(message, optional, tag = "1")]
    pub(super) response_range: Option<RangeResponse>,
}

#[derive(prost::Message)]
pub(super) struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(super) success: Vec<RequestOp>,
    #[prost(message, repeated, tag = "3")]
    pub(super) failure: Vec<RequestOp>,
}

#[derive(prost::Message)]
pub(super) struct TxnResponse {
    #[prost(message, required, tag = "1")]
    pub(super) header: ResponseHeader,
    #[prost(bool, tag = "2")]
    pub(super) succeeded: bool,
    #[prost(message, repeated, tag = "3")]
    pub(super) responses: Vec<ResponseOp>,
}
