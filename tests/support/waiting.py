"""Waits for a condition: `eventually` blocks, and `wait_until` is its form for asyncio.

The timeout is long, because it only matters when a test fails. An exception of the condition counts as "not
yet", since a server that is starting refuses requests. The error quotes the condition and what was last seen.
"""

import ast
import asyncio
import inspect
import time
from annotationlib import Format
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SECONDS_MAX = 30.0
# The pause between two checks grows with the time waited, within these bounds.
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.001, 0.02


def eventually(condition: Callable[[], object], seconds: float = SECONDS_MAX) -> None:
    """Block until the condition is true. Raises AssertionError after `seconds`."""
    for pause in _pauses_until(condition, seconds):
        time.sleep(pause)


async def wait_until(condition: Callable[[], object], seconds: float = SECONDS_MAX) -> None:
    """Let the event loop run until the condition is true. Raises AssertionError after `seconds`."""
    for pause in _pauses_until(condition, seconds):
        await asyncio.sleep(pause)


def _pauses_until(condition: Callable[[], object], seconds: float) -> Iterator[float]:
    started = time.monotonic()
    while True:
        # Read before the check, so that a process that was suspended checks once more before it fails.
        waited = time.monotonic() - started
        try:
            seen = condition()
            if seen:
                return
        except Exception as error:  # noqa: BLE001 - the last one is reported
            seen = error
        if waited >= seconds:
            cause = seen if isinstance(seen, Exception) else None
            raise AssertionError(f"waited {seconds:g} s for {_describe(condition, seen)}") from cause
        yield min(max(waited / 10, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)


def _describe(condition: Any, seen: object) -> str:
    """Return the text of a condition and its last result. "False" says little, so operands are added."""
    body = _lambda_body(condition)
    if body is None:
        return f"{getattr(condition, '__name__', condition)}; last seen: {seen!r}"
    operands: list[ast.expr] = []
    if isinstance(body, ast.Compare):
        operands = [body.left, *body.comparators]
    elif isinstance(body, ast.UnaryOp):
        operands = [body.operand]
    values = [_evaluate(one, condition) for one in operands if not isinstance(one, ast.Constant)]
    return f"`{ast.unparse(body)}`; last seen: {', '.join([repr(seen), *values])}"


def _lambda_body(condition: Any) -> ast.expr | None:
    if getattr(condition, "__name__", "") != "<lambda>":
        return None
    code = condition.__code__
    nodes = ast.walk(ast.parse(Path(code.co_filename).read_text()))
    return next(
        (n.body for n in nodes if isinstance(n, ast.Lambda) and n.lineno == code.co_firstlineno), None
    )


def _evaluate(operand: ast.expr, condition: Any) -> str:
    text = ast.unparse(operand)
    defaults = {
        name: one.default
        for name, one in inspect.signature(condition, annotation_format=Format.FORWARDREF).parameters.items()
    }
    try:
        value = eval(
            text, {**condition.__globals__, **inspect.getclosurevars(condition).nonlocals, **defaults}
        )
    except Exception as error:  # noqa: BLE001 - reported
        value = error
    return f"{text} = {value!r:.2000}"
