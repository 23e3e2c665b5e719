"""The values of a command's flags."""

from collections.abc import Mapping
from dataclasses import dataclass


class Seconds(float):
    """A duration. On the command line it is written in Go's notation: `5s`, `1m30s`."""


Value = str | int | bool | Seconds | tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Options:
    """The values of a command's flags, with typed accessors.

    Attributes:
        given: names of the flags that are on the command line; the others have their defaults.
        argv: the whole command line.
    """

    values: Mapping[str, Value]
    given: frozenset[str] = frozenset()
    argv: tuple[str, ...] = ()

    def text(self, name: str) -> str:
        return self._value(name, str)

    def texts(self, name: str) -> tuple[str, ...]:
        return self._value(name, tuple)

    def number(self, name: str) -> int:
        return self._value(name, int)

    def seconds(self, name: str) -> float:
        return self._value(name, Seconds)

    def is_set(self, name: str) -> bool:
        return self._value(name, bool)

    def _value[T](self, name: str, kind: type[T]) -> T:
        value = self.values[name]
        assert isinstance(value, kind), f"--{name} is {value!r}"
        return value
