"""Parses the URL of an archive. Errors never quote the URL, because it may contain credentials."""

import importlib
import re
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from etcdpy.foundation.installation import EXTRAS, install_command
from etcdpy.foundation.text_input import is_quoted
from etcdpy.operations.backup.errors import SettingError

FORMS: Final = "file:///DIRECTORY, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER"
OPTIONS: Final = {"s3": ("endpoint", "region"), "gs": ("endpoint",), "az": ("endpoint",)}
CREDENTIALS: Final = {
    "s3": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "gs": "GOOGLE_APPLICATION_CREDENTIALS",
    "az": "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
}


@dataclass(frozen=True, slots=True)
class Location:
    """A validated URL. `url` has no credentials and may be shown. `path` is a directory or a prefix."""

    url: str
    scheme: str
    path: str
    bucket: str = ""
    endpoint: str = ""
    region: str = ""

    @property
    def is_remote(self) -> bool:
        return self.scheme != "file"


def parse_url(text: str) -> Location:
    """Validate and parse the URL of an archive. A path that begins with `/` or `.` is a directory."""
    url = text.strip()
    if is_quoted(url):
        raise SettingError("the backup URL has quotes around it; remove them")
    # The name of a directory may have bytes that the locale cannot decode. Python keeps them as surrogates.
    is_directory = url.startswith(("/", ".", "file://"))
    if not (url.encode(errors="replace").decode() if is_directory else url).isprintable():
        raise SettingError("the backup URL contains a control character or an invisible one")
    if url.startswith(("/", "./", "../")) or url == ".":
        return Location(url, "file", url)
    scheme, separator, rest = url.partition("://")
    scheme = scheme.lower()
    if separator and scheme == "file":
        return Location(url, scheme, _directory(rest))
    if not separator or scheme not in OPTIONS:
        raise SettingError(f"the backup URL must be {FORMS}")
    return _remote(url, scheme, rest)


def import_extra(module: str, purpose: str) -> Any:
    """Import a package from the `backup` extra. Raises SettingError if it is not installed."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise SettingError(
            f"{purpose} needs the package {module}: {install_command(*EXTRAS['backup'])}"
        ) from error


def _directory(rest: str) -> str:
    path = unquote(rest.removeprefix("localhost"), errors="surrogateescape")
    if not path.startswith("/") or "?" in rest or "\0" in path:
        raise SettingError(
            "a backup URL with file:// needs an absolute path and no options: file:///DIRECTORY"
        )
    return path


def _remote(url: str, scheme: str, rest: str) -> Location:
    place, _, query = rest.partition("?")
    bucket, _, path = place.partition("/")
    options = parse_qsl(query, keep_blank_values=True)
    advice = f"credentials belong in the environment, for example {CREDENTIALS[scheme]}"
    if "@" in unquote(rest):
        raise SettingError(f"the backup URL must not contain a user or a password; {advice}")
    if any(name not in OPTIONS[scheme] for name, _ in options):
        raise SettingError(
            f"a backup URL with {scheme}:// takes only {' and '.join(OPTIONS[scheme])}; {advice}"
        )
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]*", bucket):
        raise SettingError(
            f"the backup URL needs the name of a bucket after {scheme}://; "
            f"a server is given as {scheme}://BUCKET?endpoint=https://HOST:PORT"
        )
    folders = [part for part in unquote(path).split("/") if part]
    if "#" in rest or any(part in (".", "..") or not part.isprintable() or "&" in part for part in folders):
        raise SettingError("the folder in the backup URL must not contain '#', '&', '.' or '..'")
    values = dict(options)
    if len(values) < len(options):
        raise SettingError("the backup URL has an option twice")
    if "region" in values and not re.fullmatch(r"[A-Za-z0-9_-]+", values["region"]):
        raise SettingError("the region in the backup URL must be a name such as eu-west-1")
    endpoint = _endpoint(values["endpoint"]) if "endpoint" in values else ""
    return Location(url, scheme, "/".join(folders), bucket, endpoint, values.get("region", ""))


def _endpoint(text: str) -> str:
    try:
        is_valid = bool(re.fullmatch(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", text, re.ASCII))
        is_valid = is_valid and bool(urlsplit(text).hostname) and urlsplit(text).port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise SettingError("the endpoint in the backup URL must be https://HOST:PORT or http://HOST:PORT")
    return text.rstrip("/")
