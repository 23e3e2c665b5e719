from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SlowedClientsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SlowedClientsResponse(_message.Message):
    __slots__ = ("clients",)
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    clients: _containers.RepeatedCompositeFieldContainer[SlowedClient]
    def __init__(self, clients: _Optional[_Iterable[_Union[SlowedClient, _Mapping]]] = ...) -> None: ...

class SlowedClient(_message.Message):
    __slots__ = ("user", "address", "calls", "response_bytes")
    class CallsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_BYTES_FIELD_NUMBER: _ClassVar[int]
    user: str
    address: str
    calls: _containers.ScalarMap[str, int]
    response_bytes: int
    def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., calls: _Optional[_Mapping[str, int]] = ..., response_bytes: _Optional[int] = ...) -> None: ...
