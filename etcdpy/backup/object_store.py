"""A store in S3, Google Cloud Storage or Azure, through `obstore`, which also finds the credentials."""

from __future__ import annotations

import os
import re
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from etcdpy.backup.errors import BackupError, MissingError, SettingError, StoreError
from etcdpy.backup.location import import_extra
from etcdpy.redaction import HIDDEN, hide_in_message, looks_secret
from etcdpy.text_input import unwrap

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.backup.location import Location

# Stores take 10,000 parts of at least 5 MiB, so a file may have 78 GiB.
PART_BYTES: Final = 8 << 20
CONNECT_TIMEOUT: Final = timedelta(seconds=5)
# No request carries much more than a part, which needs 140 kB/s.
REQUEST_TIMEOUT: Final = timedelta(seconds=60)
# Callers report a failure and try again, so the library only bridges short faults. Its repeats are harmless:
# a creation is conditional (see `Store.create`), each upload has a new name, and deleted files are obsolete.
RETRIES: Final = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
REASON_LENGTH_MAX: Final = 400
SECRET_LENGTH_MIN: Final = 4  # hiding a shorter value would hide parts of all words
_CLASSES: Final = {"s3": "S3Store", "gs": "GCSStore", "az": "AzureStore"}
# The library reads these variables too, but it keeps the line end or the quotes that a file of secrets adds.
_VARIABLES: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "s3": {
        "endpoint": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
        "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
        "access_key_id": ("AWS_ACCESS_KEY_ID",),
        "secret_access_key": ("AWS_SECRET_ACCESS_KEY",),
        "session_token": ("AWS_SESSION_TOKEN",),
    },
    "gs": {"endpoint": ("GOOGLE_BASE_URL",), "application_credentials": ("GOOGLE_APPLICATION_CREDENTIALS",)},
    "az": {
        "endpoint": ("AZURE_STORAGE_ENDPOINT",),
        "account_name": ("AZURE_STORAGE_ACCOUNT_NAME",),
        "account_key": ("AZURE_STORAGE_ACCOUNT_KEY",),
        "sas_key": ("AZURE_STORAGE_SAS_KEY",),
    },
}


class ObjectStore:
    """`Store` in a folder of a bucket."""

    is_remote = True

    def __init__(self, location: Location) -> None:
        self.url = location.url
        self._library = import_extra("obstore", f"a backup URL with {location.scheme}://")
        settings = _settings(location)
        options: dict[str, object] = {"connect_timeout": CONNECT_TIMEOUT, "timeout": REQUEST_TIMEOUT}
        if settings.get("endpoint", "").startswith("http://"):
            options["allow_http"] = True
        if "endpoint" in settings and location.scheme == "gs":
            settings["base_url"] = settings.pop("endpoint")
        if "endpoint" in settings and location.scheme == "s3":
            settings["aws_endpoint_url_s3"] = settings["endpoint"]  # its variable would win against the URL
        with _explained(f"cannot use {self.url}", SettingError):
            self._store = getattr(self._library.store, _CLASSES[location.scheme])(
                location.bucket,
                prefix=location.path or None,
                config=settings,
                client_options=options,
                retry_config=RETRIES,
            )

    def create(self, name: str, data: bytes) -> bool:
        with _explained(f"cannot write {name} to {self.url}"):
            try:
                self._store.put(name, data, mode="create")
            except self._library.exceptions.AlreadyExistsError:
                return False
        return True

    def upload(self, name: str) -> _PartUpload:
        with _explained(f"cannot write {name} to {self.url}"):
            writer = self._library.open_writer(self._store, name, buffer_size=PART_BYTES, max_concurrency=2)
        return _PartUpload(self, name, writer)

    def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        options: dict[str, object] = {}
        if start or length is not None:
            options["range"] = {"offset": start} if length is None else (start, start + length)
        with _explained(f"cannot read {name} from {self.url}"):
            try:
                return bytes(self._store.get(name, options=options).bytes())
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error) or "ContainerNotFound" in str(error):
                    raise
                raise MissingError(name) from None
            except self._library.exceptions.GenericError as error:
                # Stores refuse a range that begins at the end of the file or behind it.
                if "range" in str(error).lower() and self._store.head(name)["size"] <= start:
                    return b""
                raise

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        with _explained(f"cannot list {self.url}"):
            for page in self._store.list(
                folder, offset=f"{folder}/{after}" if after else None, chunk_size=1000
            ):
                for one in page:
                    parent, _, last = one["path"].rpartition("/")
                    if parent == folder and last > after:
                        yield last

    def folders(self) -> list[str]:
        with _explained(f"cannot list {self.url}"):
            return list(self._store.list_with_delimiter()["common_prefixes"])

    def delete(self, name: str) -> None:
        with _explained(f"cannot delete {name} from {self.url}"), suppress(FileNotFoundError):
            self._store.delete(name)


class _PartUpload:
    """`Upload` in parts. The library cannot abort one, so its parts stay until the bucket expires them."""

    def __init__(self, store: ObjectStore, name: str, writer: Any) -> None:
        self._store = store
        self._name = name
        self._writer = writer
        self._failure = f"cannot write {name} to {store.url}"
        self._may_exist = False

    def write(self, data: bytes) -> None:
        with _explained(self._failure):
            self._writer.write(data)

    def finish(self) -> None:
        self._may_exist = True
        with _explained(self._failure):
            self._writer.close()

    def abort(self) -> None:
        self._writer = None
        if self._may_exist:
            with suppress(StoreError):
                self._store.delete(self._name)


def _settings(location: Location) -> dict[str, str]:
    """Return the options of the URL, and else the values of the variables."""
    settings = {"endpoint": location.endpoint, "region": location.region}
    for setting, variables in _VARIABLES[location.scheme].items():
        for variable in variables:
            value = unwrap(os.environ.get(variable, ""))
            if not value.isprintable():
                raise SettingError(f"{variable} contains a control character or an invisible one")
            settings[setting] = settings.get(setting) or value
    return {name: value for name, value in settings.items() if value}


@contextmanager
def _explained(failure: str, kind: type[BackupError] = StoreError) -> Iterator[None]:
    """Replace an error of the library, whose text may contain credentials."""
    try:
        yield
    except (BackupError, MemoryError):
        raise
    except BaseException as error:
        # A panic in Rust, for example about a variable with a line break, is not an `Exception`.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        raise kind(f"{failure}: {_reason(str(error))}") from None


def _reason(text: str) -> str:
    """Shorten the text of an error to one line without credentials."""
    text, _, details = text.partition("\n\nDebug source:")
    # The answer of a server may repeat the signed request, and the query of a URL may be a signature.
    answer = ": ".join(re.findall(r"<(?:Code|Message)>([^<]*)<", text))
    text = re.sub(r"(?s)<[?\w].*", lambda _: answer, text)
    text = re.sub(r"(?<=\S)\?\S+", "", hide_in_message(text))
    if cause := re.search(r'message: "([^"]+)"|(TimedOut|InvalidCertificate\(\w+)', details):
        text += f" ({cause[1] or cause[2].replace('(', ': ')})"
    for name, value in os.environ.items():
        is_secret = name.startswith(("AWS_", "AZURE_", "GOOGLE_")) and looks_secret(name)
        if is_secret and len(secret := unwrap(value)) >= SECRET_LENGTH_MIN:
            text = text.replace(secret, HIDDEN).replace(quote(secret, safe=""), HIDDEN)
    return " ".join(text.split())[:REASON_LENGTH_MAX]
