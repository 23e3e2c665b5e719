"""A store in S3, Google Cloud Storage or Azure, through `obstore`, which also finds the credentials."""

import os
import re
import ssl
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import HIDDEN, hide_in_message, looks_secret
from etcdpy.foundation.text_input import bare_value, decode_text
from etcdpy.operations.backup.errors import (
    BackupError,
    MissingError,
    SettingError,
    StoreError,
    UnavailableError,
)
from etcdpy.operations.backup.location import Location, import_extra
from etcdpy.operations.backup.threads import Feeder

# Stores accept up to 10,000 parts of at least 5 MiB each. This part size allows files of up to 78 GiB.
PART_BYTES: Final = 8 << 20
CONNECT_TIMEOUT: Final = timedelta(seconds=5)
# The largest request is about one part, which uploads within this timeout at 140 kB/s or faster.
REQUEST_TIMEOUT: Final = timedelta(seconds=60)
# Callers report failures and retry, so the library only needs to cover brief outages. Its retries are safe:
# creation is conditional (see `Store.create`), each upload has a new name, and deleted files are obsolete.
RETRIES: Final = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
REASON_LENGTH_MAX: Final = 400
SECRET_LENGTH_MIN: Final = 4  # redacting a shorter value would garble ordinary words
CA_BUNDLE_BYTES_MAX: Final = 4 << 20
PROFILE_IGNORED: Final = (
    "AWS_PROFILE is not supported: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, "
    "which `aws configure export-credentials --format env` prints"
)
# Matches connection failures and retryable HTTP status codes.
_TRANSIENT: Final = re.compile(r"status code: (5\d\d|408|429)|HTTP error|error decoding response body")
_CERTIFICATE: Final = re.compile(r"(?i)InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)")
_PEM_CERTIFICATE: Final = re.compile(r"(?s)-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----")
_CLASSES: Final = {"s3": "S3Store", "gs": "GCSStore", "az": "AzureStore"}
# The library also reads these variables, but does not strip the newline or quotes that a secrets file adds.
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
        if location.scheme == "s3" and (bundle := _variable("AWS_CA_BUNDLE")):
            options["root_certificate"] = _read_certificates(Path(bundle))
        if "endpoint" in settings and location.scheme == "gs":
            settings["base_url"] = settings.pop("endpoint")
        if "endpoint" in settings and location.scheme == "s3":
            settings["aws_endpoint_url_s3"] = settings["endpoint"]  # or the environment overrides the URL
        if location.scheme == "s3":
            settings["disable_bulk_delete"] = "true"  # some servers lack `POST /?delete`; all have DELETE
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
        return _PartUpload(self, name, partial(self._put, name))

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
                # Stores reject a range that starts at or past the end of the file.
                if "range" in str(error).lower() and self._store.head(name)["size"] <= start:
                    return b""
                raise

    def files(self, folder: str, after: str = "") -> Iterator[str]:
        return (name for name, _ in self.sizes(folder, after))

    def sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        with _explained(f"cannot list {self.url}"):
            for page in self._store.list(
                folder, offset=f"{folder}/{after}" if after else None, chunk_size=1000
            ):
                for file_info in page:
                    parent, _, last = file_info["path"].rpartition("/")
                    if parent == folder and last > after:
                        yield last, file_info["size"]

    def folders(self) -> list[str]:
        with _explained(f"cannot list {self.url}"):
            return list(self._store.list_with_delimiter()["common_prefixes"])

    def delete(self, name: str) -> None:
        with _explained(f"cannot delete {name} from {self.url}"):
            try:
                self._store.delete(name)
            except FileNotFoundError:
                # A server or proxy may also respond with 404 to a request that it does not support.
                with suppress(MissingError):
                    self.read(name, 0, 1)
                    raise

    def _put(self, name: str, content: bytes | Iterator[bytes]) -> None:
        """Upload bytes in one request, or an iterator in parts. A failed multipart upload is aborted."""
        with _explained(f"cannot write {name} to {self.url}"):
            self._store.put(name, content, chunk_size=PART_BYTES, max_concurrency=2)


class _PartUpload:
    """`Upload` that begins a multipart upload once the content exceeds one part."""

    def __init__(self, store: ObjectStore, name: str, put: Callable[[bytes | Iterator[bytes]], None]) -> None:
        self._store = store
        self._name = name
        self._put = put
        self._start = bytearray()
        self._parts: Feeder | None = None
        self._may_exist = False

    def write(self, data: bytes) -> None:
        if self._parts is None:
            self._start += data
            if len(self._start) <= PART_BYTES:
                return
            data = bytes(self._start)
            self._start = bytearray()
            self._parts = Feeder(self._put, "backup-upload")
        self._parts.write(data)

    def finish(self) -> None:
        self._may_exist = True
        if self._parts is None:
            self._put(bytes(self._start))
        else:
            self._parts.finish()

    def abort(self) -> None:
        if self._parts is not None:
            self._parts.close()
        if self._may_exist:
            with suppress(StoreError):
                self._store.delete(self._name)


def is_profile_ignored() -> bool:
    """Return whether the environment names an AWS profile but provides no access key."""
    return bool(os.environ.get("AWS_PROFILE")) and not os.environ.get("AWS_ACCESS_KEY_ID")


def _settings(location: Location) -> dict[str, str]:
    """Return the store's settings from the URL's options, falling back to environment variables."""
    settings = {"endpoint": location.endpoint, "region": location.region}
    for setting, variables in _VARIABLES[location.scheme].items():
        for variable in variables:
            value = _variable(variable)
            if not value.isprintable():
                raise SettingError(f"{variable} contains a control character or an invisible one")
            settings[setting] = settings.get(setting) or value
    return {name: value for name, value in settings.items() if value}


def _variable(name: str) -> str:
    try:
        return bare_value(name, os.environ.get(name, ""))
    except ValueError as error:
        raise SettingError(str(error)) from None


def _read_certificates(path: Path) -> str:
    """Return the certificates in the `AWS_CA_BUNDLE` file as plain PEM. Raises SettingError."""
    try:
        with path.open("rb") as file:
            data = file.read(CA_BUNDLE_BYTES_MAX)
    except OSError as error:
        raise SettingError(f"AWS_CA_BUNDLE: cannot read {path}: {(error.strerror or '').lower()}") from error
    try:
        found = [b64decode(body) for body in _PEM_CERTIFICATE.findall(decode_text(data, "replace"))] or [data]
        text = "".join(map(ssl.DER_cert_to_PEM_cert, found))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except ValueError, ssl.SSLError:
        raise SettingError(
            f"AWS_CA_BUNDLE: {path} does not contain valid certificates in PEM format"
        ) from None
    return text


@contextmanager
def _explained(failure: str, kind: type[BackupError] = StoreError) -> Iterator[None]:
    """Replace the library's errors, whose text may contain credentials, with errors of this package."""
    try:
        yield
    except BackupError, MemoryError:
        raise
    except BaseException as error:
        # A Rust panic, caused for example by a variable with a line break, is not an `Exception`.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        text = str(error)
        advice = ""
        if certificate := _CERTIFICATE.search(text):
            advice = f"; the certificate of the server is not accepted ({certificate[1]})"
            if certificate[1] == "UnknownIssuer":
                advice += ": name the file of its CA in AWS_CA_BUNDLE (S3 only) or SSL_CERT_FILE"
        elif kind is StoreError and _TRANSIENT.search(text):
            kind = UnavailableError
        if "unknown variant `external_account`" in text:
            text = "Google's credentials of the type external_account are not supported"
            advice = "; use a service account's key, or the machine's cloud identity"
        if " s3://" in failure and is_profile_ignored():
            advice += f"; {PROFILE_IGNORED}"
        raise kind(f"{failure}: {_reason(text)}{advice}") from None


def _reason(text: str) -> str:
    """Shorten the text of an error to one line without credentials."""
    text, _, details = text.partition("\n\nDebug source:")
    # A server's response may echo the signed request, and a URL's query may contain a signature.
    answer = ": ".join(re.findall(r"<(?:Code|Message)>([^<]*)<", text))
    text = re.sub(r"(?s)<[?\w].*", lambda _: answer, text)
    text = re.sub(r"(?<=\S)\?\S+", "", hide_in_message(text))
    if cause := re.search(r'message: "([^"]+)"|(TimedOut)', details):
        text += f" ({cause[1] or cause[2]})"
    for name, value in os.environ.items():
        is_secret = name.startswith(("AWS_", "AZURE_", "GOOGLE_")) and looks_secret(name)
        if is_secret and len(secret := value.strip()) >= SECRET_LENGTH_MIN:
            text = text.replace(secret, HIDDEN).replace(quote(secret, safe=""), HIDDEN)
    return printable(" ".join(text.split())[:REASON_LENGTH_MAX])
