"""A relay that resets, refuses, delays and abandons connections, as its rules say.

It never changes, repeats or reorders the bytes of a connection, so it does only what a real network can do.
"""

import asyncio
import contextlib
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING

from tests.support.relay import HOST, SENDER, Relay, reset

if TYPE_CHECKING:
    import random
    from collections import Counter
    from collections.abc import Iterator

DELAYS_S = (0.02, 0.1, 0.3, 1.0, 2.5)
# The longest is above the 5 s after which a member gives up a silent stream.
HALF_OPEN_S = (0.5, 2.0, 6.0)


class Action(Enum):
    """What happens to a chunk of bytes and to its connection."""

    RESET = "the connection is reset before, inside or after the chunk"
    RESET_LATE = "the source sees a reset, and the chunk arrives later"
    HALF_OPEN = "nothing passes any more, and at least one end does not notice"
    DELAY = "the chunk arrives late"
    HOLD = "the chunk arrives when the rule ends"
    REJECT = "open connections are reset at once, and new ones at their first chunk"


@dataclass(eq=False)
class Rule:
    """An action, and the probability that it hits a chunk in each direction.

    Attributes:
        sender: if not 0, the rule applies only to connections whose requests name this member id.
    """

    action: Action
    request_chance: float = 1.0
    response_chance: float = 1.0
    sender: int = 0
    ended: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(eq=False)
class _Connection:
    writers: list[asyncio.StreamWriter]
    sender: int = 0
    is_silent: bool = False

    def reset(self) -> None:
        for writer in self.writers:
            reset(writer)


class FaultyRelay(Relay):
    """Applies rules instead of `delay_s` and `rewrite`, and counts each fault as "`label`: fault"."""

    def __init__(self, port: int, target_port: int, label: str, rng: random.Random, counts: Counter[str]):
        super().__init__(port, target_port)
        self._label, self._rng, self._counts = label, rng, counts
        self._rules: list[Rule] = []
        self._connections: set[_Connection] = set()

    def refuse(self) -> None:
        """Close the port and reset its connections."""
        self._close_port()
        for connection in self._connections:
            connection.reset()

    async def close(self) -> None:
        self.refuse()
        await super().close()

    @contextlib.contextmanager
    def applying(self, rule: Rule) -> Iterator[None]:
        """Apply a rule until the block ends."""
        self._rules.append(rule)
        for connection in self._connections:
            if rule.action is Action.REJECT and rule.sender in (0, connection.sender):
                connection.reset()
        try:
            yield
        finally:
            self._rules.remove(rule)
            rule.ended.set()

    async def _pass_connection(self, requests: asyncio.StreamReader, caller: asyncio.StreamWriter) -> None:
        connection = _Connection([caller])
        self._connections.add(connection)
        try:
            responses, target = await asyncio.open_connection(HOST, self.target_port)
            connection.writers.append(target)
            await asyncio.gather(
                self._copy_with_faults(connection, requests, caller, target, is_request=True),
                self._copy_with_faults(connection, responses, target, caller, is_request=False),
            )
        except OSError:
            pass  # the target is down
        finally:
            self._connections.remove(connection)
            connection.reset()

    async def _copy_with_faults(
        self,
        connection: _Connection,
        reader: asyncio.StreamReader,
        source: asyncio.StreamWriter,
        sink: asyncio.StreamWriter,
        *,
        is_request: bool,
    ) -> None:
        """Copy one direction. The other direction can still deliver late bytes after this one has ended."""
        try:
            while data := await reader.read(1 << 16):
                if is_request and not connection.sender and (found := SENDER.search(data)):
                    connection.sender = int(found[1], 16)
                if connection.is_silent:
                    continue
                rule = self._choose_rule(connection, is_request=is_request)
                if rule is None:
                    _write(sink, data)
                elif rule.action in (Action.DELAY, Action.HOLD):
                    await self._delay(rule)
                    _write(sink, data)
                else:
                    await self._break(connection, rule.action, data, source, sink)
                    return
        except OSError:
            if not connection.is_silent:
                reset(sink)
        if not connection.is_silent:
            sink.close()

    def _choose_rule(self, connection: _Connection, *, is_request: bool) -> Rule | None:
        for rule in self._rules:
            chance = rule.request_chance if is_request else rule.response_chance
            if rule.sender in (0, connection.sender) and self._rng.random() < chance:
                return rule
        return None

    async def _delay(self, rule: Rule) -> None:
        self._count("delivered late")
        await (rule.ended.wait() if rule.action is Action.HOLD else asyncio.sleep(self._rng.choice(DELAYS_S)))

    async def _break(
        self,
        connection: _Connection,
        action: Action,
        data: bytes,
        source: asyncio.StreamWriter,
        sink: asyncio.StreamWriter,
    ) -> None:
        """Deliver a part of `data`, and end the connection."""
        connection.is_silent = True
        size = self._rng.choice((0, self._rng.randrange(len(data)), len(data)))
        if action is Action.REJECT:
            self._count("rejected")
        elif action is Action.HALF_OPEN:
            self._count("half open")
            _write(sink, data[:size])
            if notified := self._rng.choice((source, sink, None)):
                reset(notified)
            await asyncio.sleep(self._rng.choice(HALF_OPEN_S))
        else:
            reset(source)
            if action is Action.RESET_LATE:
                self._count("delivered after a reset")
                size = len(data)
                await asyncio.sleep(self._rng.choice(DELAYS_S))
            else:
                self._count(
                    f"reset {'before' if not size else 'in' if size < len(data) else 'after'} a chunk"
                )
            _write(sink, data[:size])
            # An immediate reset could discard the bytes before the receiver has read them.
            await asyncio.sleep(self._rng.uniform(0, 0.05))
        connection.reset()

    def _count(self, fault: str) -> None:
        self._counts[f"{self._label}: {fault}"] += 1


def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    if not writer.is_closing():
        writer.write(data)
