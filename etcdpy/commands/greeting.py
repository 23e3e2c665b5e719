"""The plain lines that a member prints on a terminal when it is ready, after the log of its start."""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final
lazy import shutil

from etcdpy.foundation.compilation import PURE, is_compiled, wants_sources
from etcdpy.foundation.systems.features import HAS_COMPILED_BUILD
from etcdpy.foundation.systems.files import PROGRAM_SUFFIX
from etcdpy.net.http1.listening import is_wildcard
from etcdpy.proto.version import ETCD_VERSION, __version__
lazy from etcdpy.config.settings import Config
lazy from etcdpy.embed import Server
lazy from etcdpy.foundation.installation import install_command, source_directory
lazy from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.state.cluster.urls import Url

# Programs that read the log set one of these. etcd's own tests do, and they use a terminal.
_SETTINGS_OF_PROGRAMS: Final = ("log", "initial-cluster")
_DEFAULT_ENDPOINTS: Final = ("http://localhost:2379", "http://127.0.0.1:2379")


def is_wanted(config: Config) -> bool:
    """Return whether a person is likely to read standard error."""
    return os.isatty(2) and not any(name.startswith(_SETTINGS_OF_PROGRAMS) for name in config.explicit)


def greet(server: Server) -> None:
    """Print what runs, where, and what to try first."""
    config = server.config
    rows = {
        "Clients": ", ".join(config.advertise_client_urls),
        "Console": _console(config),
        "Data": str(config.data_dir.absolute()),
        "Try": _first_command(config, has_authentication=server.member.state.auth.is_enabled),
        "Stop": "Ctrl-C",
    }
    lines = [f"etcdpy {__version__} is ready. It serves the API of etcd {ETCD_VERSION}.", ""]
    lines += [f"  {name + ':':9}{text}" for name, text in rows.items()]
    if HAS_COMPILED_BUILD and not is_compiled():
        lines += ["", *_faster_build()]
    sys.stderr.write("\n" + "\n".join(lines) + "\n\n")


def _console(config: Config) -> str:
    if not config.has_console:
        return "off; turn it on with --enable-console"
    urls = config.listen_client_http_urls or config.listen_client_urls
    if not config.enable_console:  # then only this machine gets it
        urls = tuple(url for url in urls if url.is_local)
    elif not config.listen_client_http_urls:  # a certificate is more likely to be valid for these
        urls = (*config.advertise_client_urls, *urls)
    url = next((url for url in urls if not url.is_unix), None)
    return "needs a client URL with http or https" if url is None else f"{_reachable(url)}/console/"


def _reachable(url: Url) -> str:
    """Replace an address that stands for all addresses with loopback. Browsers refuse the former."""
    if not is_wildcard(url.host):
        return url
    return f"{url.scheme}://{'[::1]' if ':' in url.host else '127.0.0.1'}:{url.port}"


def _first_command(config: Config, *, has_authentication: bool) -> str:
    words = [_installed("etcdpyctl") or "etcdpyctl"]
    url = config.advertise_client_urls[0]
    if _reachable(url) not in _DEFAULT_ENDPOINTS:
        words.append(f"--endpoints={_reachable(url)}")
    if url.is_secure:
        is_self_signed = config.auto_tls and not config.cert_file
        authority = config.trusted_ca_file or "CA-FILE"
        words.append("--insecure-skip-tls-verify" if is_self_signed else f"--cacert={authority}")
        if config.client_cert_auth or config.trusted_ca_file:
            words += ["--cert=CERT-FILE", "--key=KEY-FILE"]
    if has_authentication:
        words.append("--user=root")
    return SHELL.command([*words, "put", "greeting", "hello"])


def _installed(name: str) -> str:
    """Return a program of this environment as a shell finds it, or "". The environment need not be active."""
    path = Path(sys.executable).with_name(name + PROGRAM_SUFFIX)
    if not path.exists():
        return ""
    if (found := shutil.which(name)) and path.samefile(found):
        return name
    with suppress(OSError, ValueError):  # the working directory is deleted, or does not contain it
        return os.path.join(path.parent.relative_to(Path.cwd()), name)
    return str(path)


def _faster_build() -> list[str]:
    source = source_directory()
    step = "run this" if source else "build the image, or run this with a clone of the source,"
    lines = ["This is the pure Python build. The compiled build needs much less CPU time."]
    if wants_sources():
        lines.append(f"To get it, unset {PURE}, and {step} if this message stays:")
    else:
        lines.append(f"To get it, {step} without {PURE}. That needs a C compiler:")
    return [*lines, f"  {install_command(source or '/PATH/TO/CLONE')}"]
