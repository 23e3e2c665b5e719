"""The gRPC service etcdpy.Backup, which makes a base snapshot on request. etcd has no such service."""

from functools import partial

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.operations.backup.errors import BackupError
from etcdpy.proto.backup_pb2 import MakeBaseRequest, MakeBaseResponse
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.operations.backup.archiver.archiver import Archiver
lazy from etcdpy.operations.backup.format import BaseManifest


def backup_methods(member: MemberView, archiver: Archiver) -> list[Method]:
    """Return the methods of this service for the router."""

    def make_base(call: Call, data: bytes) -> None:
        decode_request(MakeBaseRequest, data)
        if member.state.auth.is_enabled:
            check_admin(member, call)
        archiver.make_base(partial(_respond, call))

    return [Method("/etcdpy.Backup/MakeBase", RpcType.UNARY, make_base, OnLearner.ALWAYS)]


def _respond(call: Call, base: BaseManifest | BackupError) -> None:
    if isinstance(base, BackupError):
        call.fail(RpcError(Code.FAILED_PRECONDITION, f"etcdserver: {base}"))
        return
    response = MakeBaseResponse(
        timeline=base.timeline,
        revision=base.revision,
        index=base.index,
        size_bytes=base.snapshot.size,
        is_encrypted=bool(base.recipients),
    )
    call.reply(response.SerializeToString())
