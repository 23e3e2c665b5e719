"""A client that writes from a shell throughout a recovery, and knows which of its keys must survive."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Self

from tests.support.application import FOLDER
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

PREFIX = f"{FOLDER}load-"
SECONDS_MAX = 900


class Writer:
    """A context manager that puts new keys, and checks them at its end.

    Args:
        run: runs shell commands, and returns their output.
        etcdctl: the command that reaches the cluster.
        ask_members: runs `etcdctl` with these arguments at each member, and returns the outputs.

    Attributes:
        kept_until: for a cluster whose later writes were given up on purpose, the last revision to check.
    """

    def __init__(
        self, run: Callable[[str], str], etcdctl: str, ask_members: Callable[[str], Iterable[str]]
    ) -> None:
        self.kept_until: dict[int, int] = {}
        self._run = run
        self._etcdctl = etcdctl
        self._ask_members = ask_members
        self._headers: dict[str, dict[str, int]] = {}
        self._ended = threading.Event()
        self._pool = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._writing = self._pool.submit(self._write)
        try:
            self.wait_for_write()
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(self, failure: object, *_details: object) -> None:
        try:
            if not failure:
                self.wait_for_write()
        finally:
            self._end()
        if not failure:
            self.check()

    def wait_for_write(self) -> None:
        count = len(self._headers)
        eventually(lambda: len(self._headers) > count, SECONDS_MAX)

    def check(self) -> None:
        """Check that each member has every acknowledged key that was not given up."""
        kept = {
            key
            for key, header in self._headers.copy().items()
            if header["revision"] <= self.kept_until.get(header["cluster_id"], header["revision"])
        }
        assert kept
        for keys in self._ask_members(f"get {PREFIX} --prefix --keys-only"):
            assert kept <= set(keys.split())

    def _write(self) -> None:
        put = f"{self._etcdctl} --dial-timeout=2s --command-timeout=3s put -w json $key value 2>/dev/null"
        step = f'key={PREFIX}$(date +%s%N); if answer=$({put}); then echo "$key $answer"; fi; sleep 1'
        while not self._ended.is_set():
            output = self._run(f"for _ in 1 2 3; do {step}; done")
            for key, answer in re.findall(rf"({PREFIX}\d+) (.*)", output):
                self._headers[key] = json.loads(answer)["header"]

    def _end(self) -> None:
        self._ended.set()
        self._pool.shutdown()
        self._writing.result()
