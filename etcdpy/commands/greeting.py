"""The plain lines that a member prints on a terminal when it is ready, after the log of its start."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.compilation import PURE, is_compiled, wants_sources
from etcdpy.proto.version import ETCD_VERSION, __version__

if TYPE_CHECKING:
    from etcdpy.config.settings import Config
    from etcdpy.embed import Server
    from etcdpy.state.cluster.urls import Url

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
    if not is_compiled():
        lines += ["", *_faster_build()]
    sys.stderr.write("\n" + "\n".join(lines) + "\n\n")


def _console(config: Config) -> str:
    urls = config.listen_client_http_urls or config.advertise_client_urls
    if not config.enable_console:  # then only this machine gets it
        urls = tuple(url for url in (*urls, *config.listen_client_urls) if url.is_local)
    url = next((url for url in urls if not url.is_unix), None)
    if not config.has_console:
        return "off; turn it on with --enable-console"
    return "needs a client URL with http or https" if url is None else f"{url}/console/"


def _first_command(config: Config, *, has_authentication: bool) -> str:
    words = [_control_program()]
    url: Url = config.advertise_client_urls[0]
    if url not in _DEFAULT_ENDPOINTS:
        words.append(f"--endpoints={url}")
    if url.is_secure:
        words.append(f"--cacert={config.trusted_ca_file or 'CA-FILE'}")
        if config.client_cert_auth or config.trusted_ca_file:
            words += ["--cert=CERT-FILE", "--key=KEY-FILE"]
    if has_authentication:
        words.append("--user=root")
    return shlex.join([*words, "put", "greeting", "hello"])


def _control_program() -> str:
    """Return `etcdpyctl` in the form that a shell finds: a virtual environment need not be activated."""
    sibling = Path(sys.argv[0]).with_name("etcdpyctl")
    if shutil.which("etcdpyctl") or not sibling.exists():
        return "etcdpyctl"
    return os.path.relpath(sibling) if sibling.absolute().is_relative_to(Path.cwd()) else str(sibling)


def _faster_build() -> list[str]:
    lines = ["This is the pure Python build. The compiled build needs much less CPU time."]
    if wants_sources():
        return [*lines, f"To get it, unset {PURE}, and run `pip install .` if this message stays."]
    return [*lines, f"To get it, run `pip install .` without {PURE}, on a machine with a C compiler."]
