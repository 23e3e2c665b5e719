"""The interface through which long steps show their progress."""

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol


class Advancing(Protocol):
    """The progress of one step."""

    def advance(self, amount: int) -> None: ...


class ShowProgress(Protocol):
    """Shows the progress of one step during a `with` block, like `invocation.progress.Progress`."""

    def __call__(
        self, label: str, total: int = 0, *, in_bytes: bool = True
    ) -> AbstractContextManager[Advancing]: ...


class _Silent:
    def advance(self, amount: int) -> None:
        """Do nothing."""


def no_progress(label: str, total: int = 0, *, in_bytes: bool = True) -> AbstractContextManager[Advancing]:
    """The default `ShowProgress`: shows nothing."""
    return nullcontext(_Silent())
