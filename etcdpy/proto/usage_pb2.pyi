from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class UsageRequest(_message.Message):
    __slots__ = ("prefix", "separator", "depth", "prefixes_max", "keys_max")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SEPARATOR_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_MAX_FIELD_NUMBER: _ClassVar[int]
    KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    separator: bytes
    depth: int
    prefixes_max: int
    keys_max: int
    def __init__(self, prefix: _Optional[bytes] = ..., separator: _Optional[bytes] = ..., depth: _Optional[int] = ..., prefixes_max: _Optional[int] = ..., keys_max: _Optional[int] = ...) -> None: ...

class UsageResponse(_message.Message):
    __slots__ = ("scanned_keys", "report")
    SCANNED_KEYS_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    scanned_keys: int
    report: UsageReport
    def __init__(self, scanned_keys: _Optional[int] = ..., report: _Optional[_Union[UsageReport, _Mapping]] = ...) -> None: ...

class UsageReport(_message.Message):
    __slots__ = ("database", "prefixes", "largest_keys", "rewritten_keys", "has_history")
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    LARGEST_KEYS_FIELD_NUMBER: _ClassVar[int]
    REWRITTEN_KEYS_FIELD_NUMBER: _ClassVar[int]
    HAS_HISTORY_FIELD_NUMBER: _ClassVar[int]
    database: DatabaseUsage
    prefixes: _containers.RepeatedCompositeFieldContainer[PrefixUsage]
    largest_keys: _containers.RepeatedCompositeFieldContainer[KeyUsage]
    rewritten_keys: _containers.RepeatedCompositeFieldContainer[KeyUsage]
    has_history: bool
    def __init__(self, database: _Optional[_Union[DatabaseUsage, _Mapping]] = ..., prefixes: _Optional[_Iterable[_Union[PrefixUsage, _Mapping]]] = ..., largest_keys: _Optional[_Iterable[_Union[KeyUsage, _Mapping]]] = ..., rewritten_keys: _Optional[_Iterable[_Union[KeyUsage, _Mapping]]] = ..., has_history: _Optional[bool] = ...) -> None: ...

class DatabaseUsage(_message.Message):
    __slots__ = ("member_id", "members", "revision", "compact_revision", "is_compacting", "size_bytes", "in_use_bytes", "quota_bytes", "file_bytes", "volume_free_bytes", "alarms", "is_volume_full", "has_auto_maintenance", "deployment")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    COMPACT_REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_COMPACTING_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IN_USE_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    FILE_BYTES_FIELD_NUMBER: _ClassVar[int]
    VOLUME_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    IS_VOLUME_FULL_FIELD_NUMBER: _ClassVar[int]
    HAS_AUTO_MAINTENANCE_FIELD_NUMBER: _ClassVar[int]
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    members: int
    revision: int
    compact_revision: int
    is_compacting: bool
    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    file_bytes: int
    volume_free_bytes: int
    alarms: _containers.RepeatedCompositeFieldContainer[UsageAlarm]
    is_volume_full: bool
    has_auto_maintenance: bool
    deployment: str
    def __init__(self, member_id: _Optional[int] = ..., members: _Optional[int] = ..., revision: _Optional[int] = ..., compact_revision: _Optional[int] = ..., is_compacting: _Optional[bool] = ..., size_bytes: _Optional[int] = ..., in_use_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., file_bytes: _Optional[int] = ..., volume_free_bytes: _Optional[int] = ..., alarms: _Optional[_Iterable[_Union[UsageAlarm, _Mapping]]] = ..., is_volume_full: _Optional[bool] = ..., has_auto_maintenance: _Optional[bool] = ..., deployment: _Optional[str] = ...) -> None: ...

class UsageAlarm(_message.Message):
    __slots__ = ("member_id", "name")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    name: str
    def __init__(self, member_id: _Optional[int] = ..., name: _Optional[str] = ...) -> None: ...

class PrefixUsage(_message.Message):
    __slots__ = ("prefix", "depth", "keys", "live_bytes", "history_bytes", "versions")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    depth: int
    keys: int
    live_bytes: int
    history_bytes: int
    versions: int
    def __init__(self, prefix: _Optional[bytes] = ..., depth: _Optional[int] = ..., keys: _Optional[int] = ..., live_bytes: _Optional[int] = ..., history_bytes: _Optional[int] = ..., versions: _Optional[int] = ...) -> None: ...

class KeyUsage(_message.Message):
    __slots__ = ("key", "key_bytes", "live_bytes", "history_bytes", "versions", "writes")
    KEY_FIELD_NUMBER: _ClassVar[int]
    KEY_BYTES_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    key_bytes: int
    live_bytes: int
    history_bytes: int
    versions: int
    writes: int
    def __init__(self, key: _Optional[bytes] = ..., key_bytes: _Optional[int] = ..., live_bytes: _Optional[int] = ..., history_bytes: _Optional[int] = ..., versions: _Optional[int] = ..., writes: _Optional[int] = ...) -> None: ...
