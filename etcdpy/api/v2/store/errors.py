"""Errors of the v2 API, with etcd's error codes and texts."""

from enum import IntEnum


class V2Code(IntEnum):
    """Error codes, as documented by etcd."""

    KEY_NOT_FOUND = 100
    TEST_FAILED = 101
    NOT_FILE = 102
    NOT_DIRECTORY = 104
    NODE_EXISTS = 105
    ROOT_READ_ONLY = 107
    DIRECTORY_NOT_EMPTY = 108
    UNAUTHORIZED = 110
    PREV_VALUE_REQUIRED = 201
    TTL_NOT_A_NUMBER = 202
    INDEX_NOT_A_NUMBER = 203
    INVALID_FIELD = 209
    INVALID_FORM = 210
    REFRESH_VALUE = 211
    REFRESH_TTL_REQUIRED = 212
    RAFT_INTERNAL = 300
    EVENT_INDEX_CLEARED = 401


MESSAGES = {
    V2Code.KEY_NOT_FOUND: "Key not found",
    V2Code.TEST_FAILED: "Compare failed",
    V2Code.NOT_FILE: "Not a file",
    V2Code.NOT_DIRECTORY: "Not a directory",
    V2Code.NODE_EXISTS: "Key already exists",
    V2Code.ROOT_READ_ONLY: "Root is read only",
    V2Code.DIRECTORY_NOT_EMPTY: "Directory not empty",
    V2Code.UNAUTHORIZED: "The request requires user authentication",
    V2Code.PREV_VALUE_REQUIRED: "PrevValue is Required in POST form",
    V2Code.TTL_NOT_A_NUMBER: "The given TTL in POST form is not a number",
    V2Code.INDEX_NOT_A_NUMBER: "The given index in POST form is not a number",
    V2Code.INVALID_FIELD: "Invalid field",
    V2Code.INVALID_FORM: "Invalid POST form",
    V2Code.REFRESH_VALUE: "Value provided on refresh",
    V2Code.REFRESH_TTL_REQUIRED: "A TTL must be provided on refresh",
    V2Code.RAFT_INTERNAL: "Raft Internal Error",
    V2Code.EVENT_INDEX_CLEARED: "The event in requested index is outdated and cleared",
}


class V2Error(Exception):
    """A v2 API error with a code, a cause (usually a path), and the store index (0 if unknown)."""

    def __init__(self, code: V2Code, cause: str, index: int = 0) -> None:
        super().__init__(f"{MESSAGES[code]} ({cause})")
        self.code = code
        self.cause = cause
        self.index = index


class StoreFault(Exception):
    """An error for which etcd has no code. Clients receive `Raft Internal Error`."""
