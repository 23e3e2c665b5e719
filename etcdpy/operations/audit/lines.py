"""Encodes the fields of audit lines as ASCII JSON. Each field starts with a comma, so they can be joined."""

import time
from base64 import b64encode
from json.encoder import encode_basestring_ascii
from typing import Final

# Longer keys and names are cut, and a further field gives their full length.
LENGTH_MAX: Final = 1024


def text_field(name: str, text: str) -> str:
    """Encode a text, or nothing if it is empty."""
    if not text:
        return ""
    if len(text) <= LENGTH_MAX:
        return f',"{name}":{encode_basestring_ascii(text)}'
    return f',"{name}":{encode_basestring_ascii(text[:LENGTH_MAX] + "...")},"{name}_length":{len(text)}'


def key_field(name: str, key: bytes) -> str:
    """Encode a key as a text if it is UTF-8, and otherwise in base64."""
    if not key:
        return ""
    try:
        text = key.decode()
    except UnicodeDecodeError:
        field = f',"{name}_base64":"{b64encode(key[:LENGTH_MAX]).decode()}"'
        is_cut = len(key) > LENGTH_MAX
    else:
        is_cut = len(text) > LENGTH_MAX
        field = f',"{name}":{encode_basestring_ascii(text[:LENGTH_MAX] + "..." if is_cut else text)}'
    return f'{field},"{name}_length":{len(key)}' if is_cut else field


def range_fields(key: bytes, range_end: bytes) -> str:
    return key_field("key", key) + key_field("range_end", range_end)


def id_field(name: str, identity: int) -> str:
    """Encode the id of a lease or a member in hexadecimal, as `etcdctl` shows it, or nothing if it is 0."""
    return f',"{name}":"{identity:x}"' if identity else ""


def caller_fields(user: str, certificate: str, remote: str) -> str:
    return text_field("user", user) + text_field("cert", certificate) + text_field("remote", remote)


class Heads:
    """Makes the start of a line: the time in UTC, and the member."""

    def __init__(self, member_name: str) -> None:
        self._member = text_field("member", member_name)
        self._unix_ms = -1
        self._unix_s = -1
        self._second = ""
        self._head = ""

    def now(self) -> str:
        unix_ms: int = time.time_ns() // 1_000_000
        if unix_ms != self._unix_ms:
            unix_s = unix_ms // 1000
            if unix_s != self._unix_s:
                self._second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(unix_s))
                self._unix_s = unix_s
            self._unix_ms = unix_ms
            self._head = f'{{"ts":"{self._second}.{str(unix_ms % 1000).zfill(3)}Z"{self._member}'
        return self._head
