from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class TopRequest(_message.Message):
    __slots__ = ("duration_ms", "depth", "separator")
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    duration_ms: int
    depth: int
    separator: bytes
    def __init__(self, duration_ms: _Optional[int] = ..., depth: _Optional[int] = ..., separator: _Optional[bytes] = ...) -> None: ...

class TopResponse(_message.Message):
    __slots__ = ("member_id", "seconds", "users", "addresses", "methods", "prefixes", "connections")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    METHODS_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    CONNECTIONS_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    seconds: float
    users: _containers.RepeatedCompositeFieldContainer[TopRow]
    addresses: _containers.RepeatedCompositeFieldContainer[TopRow]
    methods: _containers.RepeatedCompositeFieldContainer[TopRow]
    prefixes: _containers.RepeatedCompositeFieldContainer[TopRow]
    connections: _containers.RepeatedCompositeFieldContainer[TopRow]
    def __init__(self, member_id: _Optional[int] = ..., seconds: _Optional[float] = ..., users: _Optional[_Iterable[_Union[TopRow, _Mapping]]] = ..., addresses: _Optional[_Iterable[_Union[TopRow, _Mapping]]] = ..., methods: _Optional[_Iterable[_Union[TopRow, _Mapping]]] = ..., prefixes: _Optional[_Iterable[_Union[TopRow, _Mapping]]] = ..., connections: _Optional[_Iterable[_Union[TopRow, _Mapping]]] = ...) -> None: ...

class TopRow(_message.Message):
    __slots__ = ("user", "address", "method", "prefix", "requests", "failures", "received_bytes", "sent_bytes", "watchers", "events", "load")
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    METHOD_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    WATCHERS_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    user: str
    address: str
    method: str
    prefix: bytes
    requests: int
    failures: int
    received_bytes: int
    sent_bytes: int
    watchers: int
    events: int
    load: int
    def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., method: _Optional[str] = ..., prefix: _Optional[bytes] = ..., requests: _Optional[int] = ..., failures: _Optional[int] = ..., received_bytes: _Optional[int] = ..., sent_bytes: _Optional[int] = ..., watchers: _Optional[int] = ..., events: _Optional[int] = ..., load: _Optional[int] = ...) -> None: ...
