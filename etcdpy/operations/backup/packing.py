"""Compresses the files of an archive with zstd, and encrypts them with age if there are recipients."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from etcdpy.operations.backup.errors import SettingError
from etcdpy.operations.backup.threads import Feeder
lazy from etcdpy.operations.backup.encryption import Identities, Recipients

LEVEL: Final = 1  # the fastest level, because members compress while they serve requests
BLOCK_BYTES: Final = 1 << 20


def import_zstd() -> Any:
    """Return `compression.zstd`. Raises SettingError, because Python's build skips it without libzstd."""
    try:
        from compression import zstd
    except ImportError as error:
        raise SettingError(
            "a backup needs the module compression.zstd, which this Python was built without: "
            "install etcdpy with a Python from python.org or conda-forge"
        ) from error
    return zstd


def pack(content: bytes, recipients: Recipients) -> bytes:
    compressed: bytes = import_zstd().compress(content, LEVEL)
    if not recipients:
        return compressed
    pieces: list[bytes] = []
    recipients.encrypt([compressed], pieces.append)
    return b"".join(pieces)


class Packer:
    """Compresses and encrypts content that arrives in pieces. The last call must be `finish` or `close`."""

    def __init__(self, recipients: Recipients, write: Callable[[bytes], object]) -> None:
        self._compressor = import_zstd().ZstdCompressor(LEVEL)
        encrypt = partial(recipients.encrypt, write=write)
        self._encryptor = Feeder(encrypt, "backup-encryption") if recipients else None
        self._write = write if self._encryptor is None else self._encryptor.write

    def write(self, data: bytes | memoryview) -> None:
        if compressed := self._compressor.compress(data):
            self._write(compressed)

    def finish(self) -> None:
        self._write(self._compressor.flush())
        if self._encryptor is not None:
            self._encryptor.finish()

    def close(self) -> None:
        if self._encryptor is not None:
            self._encryptor.close()


def unpack(
    pieces: Iterable[bytes], identities: Identities | None, size: int, write: Callable[[bytes], object]
) -> None:
    """Decrypt and decompress `pieces` into `write`. Raises ValueError unless they hold exactly `size` bytes.

    Args:
        identities: None if the content is not encrypted.
    """
    zstd = import_zstd()
    decompressor = zstd.ZstdDecompressor()
    written = 0

    def decompress(data: bytes) -> None:
        nonlocal written
        while data or not (decompressor.needs_input or decompressor.eof):
            try:
                block = decompressor.decompress(data, BLOCK_BYTES)
                data = b""
            except (zstd.ZstdError, EOFError) as error:
                raise ValueError(str(error)) from error
            written += len(block)
            if written > size:
                raise ValueError(f"its content has more than {size} bytes")
            write(block)

    if identities is None:
        for piece in pieces:
            decompress(piece)
    else:
        identities.decrypt(pieces, decompress)
    if written != size or not decompressor.eof:
        raise ValueError(f"its content ends after {written} of {size} bytes")
