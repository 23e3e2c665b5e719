from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class BecomeReplicaRequest(_message.Message):
    __slots__ = ("member_id", "dry_run")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    dry_run: bool
    def __init__(self, member_id: _Optional[int] = ..., dry_run: _Optional[bool] = ...) -> None: ...

class BecomeReplicaResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
