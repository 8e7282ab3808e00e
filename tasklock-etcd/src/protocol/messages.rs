//! The messages of etcd's `rpc.proto` and `kv.proto`, with only the fields in use. They are written out, so that no
//! build needs `protoc`. A `oneof` is written as optional fields, which have the same encoding.

use bytes::Bytes;
use prost::Message;

/// The request of a method of gRPC.
pub(crate) trait Method: Message {
    type Reply: Message + Default;
    const PATH: &'static str;
    /// Whether the request can change a record, so that it is not safe to repeat.
    const WRITES: bool = false;
    /// Whether the client must keep its side of the stream open, because closing it would end the call.
    const STREAMS: bool = false;
    /// Whether a member without a leader must refuse the request.
    const NEEDS_LEADER: bool = true;

    /// Returns who has sent this reply. The default is for replies that never lead to a grant.
    fn sender(_: &Self::Reply) -> Option<&Header> {
        None
    }
}

#[derive(Message)]
pub(crate) struct Header {
    #[prost(uint64, tag = 1)]
    pub(crate) cluster_id: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) member_id: u64,
    #[prost(int64, tag = 3)]
    pub(crate) revision: i64,
}

#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(int64, tag = 3)]
    pub(crate) mod_revision: i64,
    #[prost(bytes = "bytes", tag = 5)]
    pub(crate) value: Bytes,
}

/// A read. It is linearizable, because it lacks the field `serializable`.
#[derive(Message)]
pub(crate) struct Range {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) range_end: Bytes,
    #[prost(int64, tag = 3)]
    pub(crate) limit: i64,
    #[prost(int64, tag = 4)]
    pub(crate) revision: i64,
}

#[derive(Message)]
pub(crate) struct RangeReply {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(message, repeated, tag = 2)]
    pub(crate) kvs: Vec<KeyValue>,
    #[prost(bool, tag = 3)]
    pub(crate) more: bool,
}

impl Method for Range {
    type Reply = RangeReply;
    const PATH: &'static str = "/etcdserverpb.KV/Range";

    fn sender(reply: &RangeReply) -> Option<&Header> {
        Some(&reply.header)
    }
}

#[derive(Message)]
pub(crate) struct Put {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    pub(crate) value: Bytes,
}

#[derive(Message)]
pub(crate) struct Delete {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
}

#[derive(Message)]
pub(crate) struct Operation {
    #[prost(message, optional, tag = 1)]
    pub(crate) range: Option<Range>,
    #[prost(message, optional, tag = 2)]
    pub(crate) put: Option<Put>,
    #[prost(message, optional, tag = 3)]
    pub(crate) delete: Option<Delete>,
}

#[derive(Message)]
pub(crate) struct OperationReply {
    #[prost(message, optional, tag = 1)]
    pub(crate) range: Option<RangeReply>,
}

/// A test for equality, because it lacks the field `result`.
#[derive(Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = 2)]
    pub(crate) target: i32,
    #[prost(bytes = "bytes", tag = 3)]
    pub(crate) key: Bytes,
    #[prost(int64, optional, tag = 6)]
    pub(crate) mod_revision: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = 7)]
    pub(crate) value: Option<Bytes>,
}

impl Compare {
    pub(crate) const MOD: i32 = 2;
    pub(crate) const VALUE: i32 = 3;
}

#[derive(Message)]
pub(crate) struct Txn {
    #[prost(message, repeated, tag = 1)]
    pub(crate) compare: Vec<Compare>,
    #[prost(message, repeated, tag = 2)]
    pub(crate) success: Vec<Operation>,
    #[prost(message, repeated, tag = 3)]
    pub(crate) failure: Vec<Operation>,
}

#[derive(Message)]
pub(crate) struct TxnReply {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(bool, tag = 2)]
    pub(crate) succeeded: bool,
    #[prost(message, repeated, tag = 3)]
    pub(crate) responses: Vec<OperationReply>,
}

impl Method for Txn {
    type Reply = TxnReply;
    const PATH: &'static str = "/etcdserverpb.KV/Txn";
    const WRITES: bool = true;

    fn sender(reply: &TxnReply) -> Option<&Header> {
        Some(&reply.header)
    }
}

#[derive(Message)]
pub(crate) struct Watch {
    #[prost(message, required, tag = 1)]
    pub(crate) create: CreateWatch,
}

#[derive(Message)]
pub(crate) struct CreateWatch {
    #[prost(bytes = "bytes", tag = 1)]
    pub(crate) key: Bytes,
    #[prost(int64, tag = 3)]
    pub(crate) start_revision: i64,
}

#[derive(Message)]
pub(crate) struct WatchReply {
    #[prost(bool, tag = 4)]
    pub(crate) canceled: bool,
    #[prost(string, tag = 6)]
    pub(crate) cancel_reason: String,
    #[prost(message, repeated, tag = 11)]
    pub(crate) events: Vec<Event>,
}

#[derive(Message)]
pub(crate) struct Event {
    /// An enumeration of `PUT` and `DELETE`.
    #[prost(bool, tag = 1)]
    pub(crate) is_delete: bool,
    #[prost(message, required, tag = 2)]
    pub(crate) kv: KeyValue,
}

impl Method for Watch {
    type Reply = WatchReply;
    const PATH: &'static str = "/etcdserverpb.Watch/Watch";
    const STREAMS: bool = true;
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct Authenticate {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(string, tag = 2)]
    pub(crate) password: String,
}

#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct AuthenticateReply {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(string, tag = 2)]
    pub(crate) token: String,
}

impl Method for Authenticate {
    type Reply = AuthenticateReply;
    const PATH: &'static str = "/etcdserverpb.Auth/Authenticate";

    fn sender(reply: &AuthenticateReply) -> Option<&Header> {
        Some(&reply.header)
    }
}

#[derive(Message)]
pub(crate) struct Status {}

#[derive(Message)]
pub(crate) struct StatusReply {
    #[prost(message, required, tag = 1)]
    pub(crate) header: Header,
    #[prost(uint64, tag = 3)]
    pub(crate) db_size: u64,
    /// Includes the alarms of all members.
    #[prost(string, repeated, tag = 8)]
    pub(crate) errors: Vec<String>,
    /// 0 before etcd 3.6.
    #[prost(int64, tag = 12)]
    pub(crate) db_size_quota: i64,
}

impl Method for Status {
    type Reply = StatusReply;
    const PATH: &'static str = "/etcdserverpb.Maintenance/Status";
    const NEEDS_LEADER: bool = false;

    fn sender(reply: &StatusReply) -> Option<&Header> {
        Some(&reply.header)
    }
}
