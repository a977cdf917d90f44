"""The protobuf classes for the etcd v3 messages that the election needs, built at import time.

Names and field numbers follow etcd's api/etcdserverpb/rpc.proto and api/mvccpb/kv.proto. This module avoids generated
code, because protobuf rejects code that was generated for an incompatible release.
"""

from __future__ import annotations

from typing import Any

from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

_PACKAGE = "kubevip.etcd"

#: One message per line: its name, then its fields as NAME TYPE NUMBER. `.Name` refers to another message, and `*` marks
#: a repeated field.
_MESSAGES = """
KeyValue: key bytes 1, create_revision int64 2, mod_revision int64 3, version int64 4, value bytes 5, lease int64 6
Event: type int32 1, kv .KeyValue 2
ResponseHeader: cluster_id uint64 1, member_id uint64 2, revision int64 3, raft_term uint64 4
RangeRequest: key bytes 1, range_end bytes 2, limit int64 3, revision int64 4
RangeResponse: header .ResponseHeader 1, kvs *.KeyValue 2, more bool 3, count int64 4
PutRequest: key bytes 1, value bytes 2, lease int64 3
DeleteRangeRequest: key bytes 1
DeleteRangeResponse: header .ResponseHeader 1
Compare: result int32 1, target int32 2, key bytes 3, create_revision int64 5
RequestOp: request_put .PutRequest 2, request_delete_range .DeleteRangeRequest 3, request_txn .TxnRequest 4
TxnRequest: compare *.Compare 1, success *.RequestOp 2, failure *.RequestOp 3
TxnResponse: header .ResponseHeader 1, succeeded bool 2
WatchCreateRequest: key bytes 1, range_end bytes 2, start_revision int64 3
WatchRequest: create_request .WatchCreateRequest 1
WatchResponse: created bool 3, canceled bool 4, compact_revision int64 5, cancel_reason string 6, events *.Event 11
LeaseGrantRequest: TTL int64 1
LeaseGrantResponse: header .ResponseHeader 1, ID int64 2, TTL int64 3
LeaseRevokeRequest: ID int64 1
LeaseRevokeResponse: header .ResponseHeader 1
LeaseKeepAliveRequest: ID int64 1
LeaseKeepAliveResponse: header .ResponseHeader 1, ID int64 2, TTL int64 3
AuthenticateRequest: name string 1, password string 2
AuthenticateResponse: header .ResponseHeader 1, token string 2
"""


def _describe() -> FileDescriptorProto:
    file = FileDescriptorProto(name="kubevip/etcd.proto", package=_PACKAGE, syntax="proto3")
    for line in _MESSAGES.strip().splitlines():
        name, _, fields = line.partition(": ")
        message = file.message_type.add(name=name)
        for field in fields.split(", "):
            _add_field(message, *field.split())
    return file


def _add_field(message: DescriptorProto, name: str, kind: str, number: str) -> None:
    field = message.field.add(name=name, number=int(number))
    field.label = FieldDescriptorProto.LABEL_REPEATED if kind.startswith("*") else FieldDescriptorProto.LABEL_OPTIONAL
    kind = kind.removeprefix("*")
    if kind.startswith("."):
        field.type = FieldDescriptorProto.TYPE_MESSAGE
        field.type_name = f".{_PACKAGE}{kind}"
    else:
        field.type = FieldDescriptorProto.Type.Value(f"TYPE_{kind.upper()}")


_pool = DescriptorPool()
_pool.AddSerializedFile(_describe().SerializeToString())


def _message(name: str) -> Any:  # a class that exists at run time only
    return GetMessageClass(_pool.FindMessageTypeByName(f"{_PACKAGE}.{name}"))


RangeRequest = _message("RangeRequest")
RangeResponse = _message("RangeResponse")
DeleteRangeRequest = _message("DeleteRangeRequest")
DeleteRangeResponse = _message("DeleteRangeResponse")
TxnRequest = _message("TxnRequest")
TxnResponse = _message("TxnResponse")
WatchRequest = _message("WatchRequest")
WatchResponse = _message("WatchResponse")
LeaseGrantRequest = _message("LeaseGrantRequest")
LeaseGrantResponse = _message("LeaseGrantResponse")
LeaseRevokeRequest = _message("LeaseRevokeRequest")
LeaseRevokeResponse = _message("LeaseRevokeResponse")
LeaseKeepAliveRequest = _message("LeaseKeepAliveRequest")
LeaseKeepAliveResponse = _message("LeaseKeepAliveResponse")
AuthenticateRequest = _message("AuthenticateRequest")
AuthenticateResponse = _message("AuthenticateResponse")
