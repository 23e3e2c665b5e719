"""Finds the codes for the texts of members up to 0.5.0, which send no codes."""

from __future__ import annotations

from typing import Final

from etcdpy.server.repair.obstacles import NO_MAJORITY, NOT_COMPARED
from etcdpy.server.report.status_codes import StatusCode

_CODE_BY_START: Final = {
    "etcdserver: damaged database": StatusCode.DAMAGED,
    "etcdserver: data differs from": StatusCode.DIFFERS,
    "etcdserver: the database's flush has stalled": StatusCode.STALLED,
    "its data has not been compared since its start": NOT_COMPARED.code,
    "it has no database": NO_MAJORITY.code,
}


def code_of_old_text(text: str) -> str:
    """Return the code of a status error or of an obstacle to a repair, or "" if no rule needs it."""
    return next((code for start, code in _CODE_BY_START.items() if text.startswith(start)), "")
