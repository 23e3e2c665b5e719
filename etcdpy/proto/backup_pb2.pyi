from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class MakeBaseRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MakeBaseResponse(_message.Message):
    __slots__ = ("timeline", "revision", "index", "size_bytes", "is_encrypted")
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_ENCRYPTED_FIELD_NUMBER: _ClassVar[int]
    timeline: str
    revision: int
    index: int
    size_bytes: int
    is_encrypted: bool
    def __init__(self, timeline: _Optional[str] = ..., revision: _Optional[int] = ..., index: _Optional[int] = ..., size_bytes: _Optional[int] = ..., is_encrypted: _Optional[bool] = ...) -> None: ...
